-- See Store.ReclaimReaders.
return serve(function()
  if readers.hold(load()) then
    return reply('skipped')
  end
  readers.clear()
  return reply('ok')
end)

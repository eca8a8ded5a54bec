-- See Store.Reclaim.
return serve(function()
  local lock = load()

  if lock.held or lock.covers ~= PINNED then
    return reply('skipped')
  end
  overwrite(lock)
  return reply('ok')
end)

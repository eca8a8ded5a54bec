-- See Store.Extend.
return serve(function(ttl)
  local lock = load()

  if not lock.held or lock.id ~= me then
    return reply('lost')
  end
  lock.ends = now + ttl
  overwrite(lock)
  return reply('ok')
end)

-- See Store.Extend.
return serve(function(ttl)
  local lock = load()

  if not lock.held or lock.id ~= me then
    return reply('lost', lock.token, {})
  end
  lock.ends = renewed(lock.ends, ttl)
  lock.since = 0
  overwrite(lock)
  return reply('ok')
end)

-- See Store.ExtendShared.
return serve(function(ttl)
  local lock = load()
  local ends = readers.hold(lock) and readers.ends(me) or 0

  if ends <= now then
    return reply('lost', lock.token, {})
  end
  ignore_maxmemory()
  readers.renew(lock, renewed(ends, ttl))
  return reply('ok')
end)

-- See Store.ExtendShared.
return serve(function(ttl)
  local lock = load()

  if not readers.hold(lock) or readers.ends(me) <= now then
    return reply('lost')
  end
  ignore_maxmemory()
  readers.renew(lock, now + ttl)
  return reply('ok')
end)

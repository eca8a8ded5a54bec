-- See Store.Transfer.
return serve(function(from, token, ttl, label)
  local lock = load()

  local holds = lock.held and lock.token == tonumber(token) and (lock.id == from or lock.id == me)
  if not holds or redis.call('GET', tombstone(me)) then
    return reply('lost')
  end
  ignore_maxmemory()
  -- This write comes first because it fails during a migration, and scripts do not roll back.
  redis.call('SET', tombstone(from), 'lost', 'PX', millis(LATE_TOMBSTONE_TTL))
  lock.ends, lock.id, lock.channel, lock.label = now + ttl, me, channel, label
  save(lock)
  publish('wake', lock.head) -- the lock may expire sooner than that waiter expects
  return reply('ok')
end)

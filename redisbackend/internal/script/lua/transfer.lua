-- See Store.Transfer.
return serve(function(from, token, ttl, label, known_end, revokes)
  local lock = load()

  local same_grant = lock.held and lock.token == tonumber(token)
  local held_by_either = lock.id == from or lock.id == me
  if not same_grant or not held_by_either or redis.call('GET', tombstone(me)) then
    return reply('lost')
  elseif lock.id == me and lock.ends ~= tonumber(known_end) then -- a repeat, or a late copy
    return reply('held', 0, {remaining = lock.ends - now})
  end
  ignore_maxmemory()
  -- This write comes first because it fails during a migration, and scripts do not roll back.
  redis.call('SET', tombstone(from), 'lost', 'PX', millis(LATE_TOMBSTONE_TTL))
  if revokes == 'true' then
    publish('lost', from .. ' ' .. lock.channel)
    lock.ends = math.max(lock.ends, now + ttl)
  else
    lock.ends = now + ttl
  end
  lock.since = 0
  lock.id = me
  lock.channel = channel
  lock.label = label
  save(lock)
  publish('wake', lock.head) -- the lock may expire sooner than that waiter expects
  return reply('ok')
end)

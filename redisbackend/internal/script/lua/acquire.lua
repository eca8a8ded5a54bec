-- See Store.Acquire and Store.Offer.
return serve_unless_full(function(ttl, label, mode, age, marker, window)
  local req = request()
  local lock = load()
  local takes_handoffs = window ~= '0'

  local lease_ended = lock.id == me and not lock.held and not is_unclaimed(lock)
  if redis.call('GET', tombstone(me)) or lease_ended then
    return reply('finished')
  elseif lock.id == me and lock.held then -- a retry, or the first poll after a handoff
    lock.ends = renewed(lock.ends, ttl)
    lock.since = 0
    save(lock)
    return reply('ok', lock.token)
  end
  local recovery = not lock.held and recovery_left(ttl, age, marker)
  if recovery then
    return postpone(req, lock, mode, recovery)
  elseif not is_next(req, lock, mode) then
    local refusal = refuse(req, lock, mode)
    -- The holder proves nothing during a recovery, because the server may have lost a later one.
    if takes_handoffs and lock.head == member and not migrating and not recovery_left(ttl, age, marker) then
      make_offer(lock, window, ttl, label)
    end
    return refusal
  elseif not bury(req, lock, 'lost') then
    return reply('undeclared', 0, {id = lock.id})
  end
  local last_hold = freed_at(lock) - lock.token
  local granted = grant(req, lock, mode, next_token(lock), now + ttl, label)
  if takes_handoffs then
    wake_early(lock, last_hold)
  end
  return granted
end)

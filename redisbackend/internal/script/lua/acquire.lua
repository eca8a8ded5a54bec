-- See Store.Acquire.
return serve_unless_full(function(ttl, label, mode, age, marker)
  local req = request()
  local lock = load()

  local lease_ended = lock.id == me and not lock.held
  if redis.call('GET', tombstone(me)) or lease_ended then
    return reply('finished')
  elseif lock.id == me then -- a retry
    lock.ends = renewed(lock.ends, ttl)
    save(lock)
    return reply('ok', lock.token)
  end
  local recovery = not lock.held and recovery_left(ttl, age, marker)
  if recovery then
    return postpone(req, lock, mode, recovery)
  elseif not is_next(req, lock, mode) then
    return refuse(req, lock, mode)
  elseif not bury(req, lock, 'lost') then
    return reply('undeclared', 0, {id = lock.id})
  end
  local token = math.max(now, lock.token + 1) -- it increases even if the clock was set back
  return grant(req, lock, mode, token, now + ttl, label)
end)

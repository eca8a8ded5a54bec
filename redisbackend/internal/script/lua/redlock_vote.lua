-- See Store.Vote.
return serve_unless_full(function(ttl, label, mode, attempt, arrival, quarantine, serve_by)
  attempt, serve_by = tonumber(attempt), tonumber(serve_by)
  if redis.call('GET', tombstone(me)) then
    return reply('finished')
  elseif serve_by > 0 and now > serve_by then
    return reply('late')
  end
  local intact = intact_since()
  if not intact then
    return reply('unmarked')
  elseif now < intact + quarantine then
    return reply('quarantined', 0, {remaining = intact + quarantine - now})
  end

  local req = request()
  local lock = load()
  if lock.id == me then
    local previous = attempt_of(lock)
    local released = lock.ends == 0
    local superseded = previous > attempt
    local expired = previous == attempt and not lock.held
    if released or superseded or expired then -- this is a late copy
      return reply('finished')
    elseif lock.held then
      lock.ends = renewed(lock.ends, ttl)
      lock.channel = channel
      lock.label = label
      save(lock)
      return reply('ok', lock.token)
    end
  end
  if not is_next(req, lock, mode) then
    return refuse(req, lock, mode, arrival)
  elseif not bury(req, lock, 'expired') then
    return reply('undeclared', 0, {id = lock.id})
  end

  -- A token whose state has expired is older than TOMBSTONE_TTL. A token lost with the server's data
  -- is below the end of the quarantine, which is longer than the servers' clocks differ.
  local last_token = lock.exists and lock.token or now - TOMBSTONE_TTL
  local floor = math.max(last_token, intact + quarantine)
  local token = math.max(attempt, floor + 1)
  return grant(req, lock, mode, token, now + ttl, label)
end)

-- See Store.Acquire.
return serve_unless_full(function(ttl, label, mode)
  local lock = load()

  if redis.call('GET', tombstone(me)) or lock.id == me and not lock.held then
    return reply('finished')
  elseif lock.id == me then -- a retry
    lock.ends = now + ttl
    save(lock)
    return reply('ok', lock.token)
  elseif not is_my_turn(lock, mode) then
    return refuse(lock, mode)
  elseif not bury(lock, 'lost') then
    return reply('undeclared', 0, {id = lock.id})
  end
  return grant(lock, mode, math.max(now, lock.token + 1), now + ttl, label)
end)

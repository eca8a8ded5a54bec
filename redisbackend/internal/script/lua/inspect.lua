-- See Store.Inspect.
return serve(function()
  local lock = load()
  local alive = now - WAITER_TIMEOUT
  local waiters = redis.call('ZCOUNT', seen, alive, '+inf')
  if tonumber(redis.call('ZSCORE', seen, '') or 0) >= alive then
    waiters = waiters - 1 -- not a waiter: see may_overtake
  end

  if not lock.held then
    return reply('ok', me ~= '' and lock.token or 0, {waiters = waiters})
  elseif readers.hold(lock) then
    local reader = readers.by_id(readers.ends(me) > now and me or (readers.last()))
    return reply('held', reader.token, {
      waiters = waiters, readers = readers.count(),
      remaining = readers.ends(reader.id) - now, id = reader.id, label = reader.label,
    })
  end
  return reply('held', lock.token,
    {waiters = waiters, remaining = lock.ends - now, id = lock.id, label = lock.label})
end)

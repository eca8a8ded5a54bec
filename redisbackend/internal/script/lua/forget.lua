-- See Store.Forget.
return serve(function()
  local lock = load()

  if lock.held or redis.call('ZCOUNT', seen, now - WAITER_TIMEOUT, '+inf') > 0 then
    return reply('held')
  end
  first_waiter() -- empties the queue
  if lock.exists then
    retention = TOMBSTONE_TTL
    overwrite(lock)
  end
  return reply('ok')
end)

-- See Store.Inspect.
local lock = load()
local alive = now - WAITER_TIMEOUT
local waiters = redis.call('ZCOUNT', seen, alive, '+inf')
if tonumber(redis.call('ZSCORE', seen, '') or 0) >= alive then
  waiters = waiters - 1 -- not a waiter: see may_overtake
end

if not lock.held then
  return reply('ok', 0, {waiters = waiters})
end
return reply('held', lock.token,
  {waiters = waiters, remaining = lock.ends - now, id = lock.id, label = lock.label})

-- Decides whether a request may take a lock or a Redlock vote, and queues it if not. Exclusion depends
-- only on the first condition of is_next. The rest keeps the waiters in order.
--
-- req comes from request in calls.lua, and lock from load in state.lua. This file also uses:
--   calls.lua   reply
--   queue.lua   dequeue, first_waiter, publish, update_head
--   state.lua   millis
--   Go          GRACE, WAITER_TIMEOUT

-- Adds the request to the queue, or records that it is alive. It goes last unless arrival is given.
-- Returns its position, and whether it was added.
local function enqueue(req, arrival)
  local added = not redis.call('ZSCORE', req.order, req.member)
  if added then
    -- Scores increase even if the clock is set back.
    local last = redis.call('ZRANGE', req.order, -1, -1, 'WITHSCORES')[2]
    redis.call('ZADD', req.order, arrival or math.max(req.now, (last or 0) + 1), req.member)
  end
  redis.call('ZADD', req.seen, req.now, req.member)
  redis.call('PEXPIRE', req.order, millis(4 * WAITER_TIMEOUT))
  redis.call('PEXPIRE', req.seen, millis(4 * WAITER_TIMEOUT))
  return redis.call('ZRANK', req.order, req.member) + 1, added
end

-- Returns when a lock that is not held expired or was released.
local function freed_at(lock)
  return lock.ends > 0 and lock.ends or lock.since
end

-- Returns the waiters at the front that have not polled since the given time, whether they are all
-- that is ahead of the request, and the live waiter behind them, if any.
local function silent_waiters(req, since)
  local silent, front = {}, redis.call('ZRANGE', req.order, 0, 99)
  for _, other in ipairs(front) do
    if other == req.member then
      return silent, true
    end
    local polled = tonumber(redis.call('ZSCORE', req.seen, other) or 0)
    if polled >= since and polled <= req.now then
      return silent, false, other
    end
    table.insert(silent, other)
  end
  return silent, #front < 100
end

-- Reports whether the request may take a free lock although others are ahead of it. Silent waiters
-- are woken again, and lose their place if they do not poll within GRACE. The time of that wake-up
-- is stored as the member '', so any request can finish what another began.
local function may_overtake(req, freed)
  if #redis.call('ZRANGE', req.seen, 0, 0) == 0 then
    return true -- half of the queue was migrated or evicted
  end
  if freed > req.now then
    freed = req.now - 2 * GRACE -- the clock was set back
  end
  if req.now - freed < GRACE / 2 then
    return false -- the release has only just woken the first waiter
  end
  local silent, all, alive = silent_waiters(req, math.max(freed, req.now - 2 * GRACE))
  if #silent == 0 then
    return all
  end
  local woken = tonumber(redis.call('ZSCORE', req.seen, '') or 0)
  if woken < freed or woken > req.now then
    redis.call('ZADD', req.seen, req.now, '')
    woken = req.now
  end
  if req.now - woken <= GRACE then
    for _, other in ipairs(silent) do
      publish('wake', other)
    end
    return false
  end
  dequeue(unpack(silent))
  if not all then
    publish('wake', alive or '')
    redis.call('ZREM', req.seen, '') -- the new first waiter gets a full GRACE
  end
  return all
end

-- A request that polls may be queued even if the state, and with it the head, was deleted.
local function has_queue(lock, mode)
  return lock.head ~= '' or mode == 'poll'
end

-- Reports whether the lock is free, and no live waiter is ahead of the request.
local function is_next(req, lock, mode)
  if lock.held then
    return false
  elseif lock.head == req.member or not has_queue(lock, mode) then
    return true
  end
  local first = first_waiter()
  return first == '' or first == req.member or may_overtake(req, freed_at(lock))
end

-- Queues a request that waits, and returns what enqueue does. No request is queued during a migration,
-- because the queue may still be on the other server.
local function keep_place(req, lock, mode, arrival)
  if mode == 'once' or req.migrating then
    return 0, false
  end
  local position, added = enqueue(req, arrival)
  update_head(lock)
  return position, added
end

-- Refuses a request because of the holder, which it describes, or because of other waiters.
local function refuse(req, lock, mode, arrival)
  local more = lock.held and {remaining = lock.ends - req.now, id = lock.id, label = lock.label} or {}
  local position, added = keep_place(req, lock, mode, arrival)
  more.position = position
  return reply(added and 'queued' or 'held', 0, more)
end

-- Refuses a request for the rest of the server's recovery.
local function postpone(req, lock, mode, remaining)
  local position = keep_place(req, lock, mode)
  return reply('recovering', 0, {remaining = remaining, position = position})
end

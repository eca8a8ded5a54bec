-- Steps that granting a lock and granting a Redlock vote have in common.

-- Adds the request to the queue, or records that it is alive. It goes last unless arrival is given.
-- Returns its position, and whether it was added.
local function enqueue(arrival)
  local added = not redis.call('ZSCORE', order, member)
  if added then
    -- Scores increase even if the clock is set back.
    local last = redis.call('ZRANGE', order, -1, -1, 'WITHSCORES')[2]
    redis.call('ZADD', order, arrival or math.max(now, (last or 0) + 1), member)
  end
  redis.call('ZADD', seen, now, member)
  redis.call('PEXPIRE', order, millis(4 * WAITER_TIMEOUT))
  redis.call('PEXPIRE', seen, millis(4 * WAITER_TIMEOUT))
  return redis.call('ZRANK', order, member) + 1, added
end

local function freed_at(lock)
  return lock.ends > 0 and lock.ends or lock.since
end

-- Returns the waiters at the front that have not polled since the given time, whether they are all
-- that is ahead of the request, and the live waiter behind them, if any.
local function silent_waiters(since)
  local silent, front = {}, redis.call('ZRANGE', order, 0, 99)
  for _, other in ipairs(front) do
    if other == member then
      return silent, true
    end
    local polled = tonumber(redis.call('ZSCORE', seen, other) or 0)
    if polled >= since and polled <= now then
      return silent, false, other
    end
    table.insert(silent, other)
  end
  return silent, #front < 100
end

-- Reports whether the request may take a free lock although others are ahead of it. Silent waiters
-- are woken again, and lose their place if they do not poll within GRACE. The time of that wake-up
-- is stored as the member '', so any request can finish what another began.
local function may_overtake(freed)
  if #redis.call('ZRANGE', seen, 0, 0) == 0 then
    return true -- half of the queue was migrated or evicted
  end
  if freed > now then
    freed = now - 2 * GRACE -- the clock was set back
  end
  if now - freed < GRACE / 2 then
    return false -- the release has only just woken the first waiter
  end
  local silent, all, alive = silent_waiters(math.max(freed, now - 2 * GRACE))
  if #silent == 0 then
    return all
  end
  local woken = tonumber(redis.call('ZSCORE', seen, '') or 0)
  if woken < freed or woken > now then
    redis.call('ZADD', seen, now, '')
    woken = now
  end
  if now - woken <= GRACE then
    for _, other in ipairs(silent) do
      publish('wake', other)
    end
    return false
  end
  dequeue(unpack(silent))
  if not all then
    publish('wake', alive or '')
    redis.call('ZREM', seen, '') -- the new first waiter gets a full GRACE
  end
  return all
end

-- A request that polls may be queued even if the state, and with it the head, was deleted.
local function has_queue(lock, mode)
  return lock.head ~= '' or mode == 'poll'
end

local function is_my_turn(lock, mode)
  if lock.held then
    return false
  elseif lock.head == member or not has_queue(lock, mode) then
    return true
  end
  local first = first_waiter()
  return first == '' or first == member or may_overtake(freed_at(lock))
end

-- Writes the previous holder's tombstone if it has none, so that a late copy of its request is
-- refused. Returns false if that key must be declared first.
local function bury(lock, if_expired)
  -- Earlier releases offer the lock to a waiter, which queues again if it misses the offer.
  local offered = lock.ends > 0 and lock.since > 0
  local buried = lock.channel == BURIED
  local long_ago = now - freed_at(lock) > TOMBSTONE_TTL
  if buried or lock.id == me or offered or long_ago then
    return true
  elseif not declared(lock.id) then
    return false
  end
  local outcome = redis.call('GET', tombstone(lock.id))
  if not outcome or outcome == 'expired' then
    outcome = lock.ends > 0 and if_expired or 'done'
    redis.call('SET', tombstone(lock.id), outcome, 'PX', millis(TOMBSTONE_TTL))
  end
  return true
end

local function grant(lock, mode, token, ends, label)
  if has_queue(lock, mode) then
    dequeue(member)
    lock.head = first_waiter()
  end
  lock.token = token
  lock.ends = ends
  lock.since = 0
  lock.id = me
  lock.channel = channel
  lock.label = label
  save(lock)
  return reply('ok', token)
end

-- Queues a request that waits, and describes the holder. No request is queued during a migration,
-- because the queue may still be on the other server.
local function refuse(lock, mode, arrival)
  local more = lock.held and {remaining = lock.ends - now, id = lock.id, label = lock.label} or {}
  local added = false
  if mode ~= 'once' and not migrating then
    more.position, added = enqueue(arrival)
    update_head(lock)
  end
  return reply(added and 'queued' or 'held', 0, more)
end

-- Like serve, for steps that need memory. One call's write must not open a full server to the rest.
local function serve_unless_full(step)
  return calls > 1 and out_of_memory() or serve(step)
end

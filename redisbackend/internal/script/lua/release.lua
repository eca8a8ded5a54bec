-- See Store.Release.
local full = out_of_memory()

return serve(function(kind)
  local lock = load()
  local shared = readers and readers.hold(lock)
  local holds_alone = lock.held and lock.id == me
  local holds_shared = not holds_alone and shared and readers.ends(me) > now
  local holds = holds_alone or holds_shared
  if readers and not holds and redis.call('ZSCORE', order, readers.member()) then
    member = readers.member() -- it waits as a reader
  end
  local late = kind == 'late' or kind == 'withdraw'
  local keep = millis(late and LATE_TOMBSTONE_TTL or TOMBSTONE_TTL)
  -- A full server stores a tombstone only in exchange for a grant or a place in the queue.
  local may_bury = not full or holds or redis.call('ZSCORE', order, member)

  if full then
    ignore_maxmemory()
  end
  local queue_is_empty = holds and lock.head == '' -- only a holder knows that the state was not lost
  if kind ~= 'plain' and not queue_is_empty then
    dequeue(member)
    update_head(lock)
  end

  if holds and shared then
    readers.drop(lock, readers.by_id(me), 'done', keep)
    return reply('ok')
  elseif holds then
    -- The source of a migration refuses new keys. The next grant then writes the tombstone.
    local stored = redis.pcall('SET', tombstone(me), 'done', 'PX', keep)
    if type(stored) == 'table' and stored.ok then
      lock.channel = BURIED
      if lock.head ~= '' and not full and not migrating and hand_off(lock) then
        return reply('ok')
      end
    end
    lock.ends = 0
    lock.since = now
    lock.label = ''
    save(lock)
    publish('wake', lock.head)
    return reply('ok')
  end

  -- The request does not hold the lock. A withdrawal succeeds all the same, and so does a repeat.
  local released_before = lock.id == me and lock.ends == 0
  local done = kind == 'withdraw' or released_before
  local outcome = redis.call('GET', tombstone(me))
  if not outcome and not may_bury then
    if kind == 'withdraw' then
      return reply('full')
    end
    return done and reply('ok') or reply('lost', lock.token, {})
  elseif not outcome or outcome == 'expired' then
    redis.call('SET', tombstone(me), done and 'done' or 'lost', 'PX', keep)
  elseif late then
    redis.call('PEXPIRE', tombstone(me), keep)
  end
  if not lock.held then
    publish('wake', lock.head) -- the last wake-up may have gone to this request
  elseif shared and lock.head ~= '' then
    readers.wake() -- this request may have held them back
  end
  local succeeded = done or outcome == 'done'
  return succeeded and reply('ok') or reply('lost', lock.token, {})
end)

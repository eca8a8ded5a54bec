-- See Store.Acquire.

-- Reports whether no writer is ahead of the request in the queue.
local function is_at_front()
  first_waiter() -- drops dead waiters
  local front, all = readers.front()
  for _, other in ipairs(front) do
    if other == member then
      return true
    end
  end
  return all
end

-- Reports whether the queue lets the request pass. It may drop waiters that are dead or silent.
local function may_pass_queue(req, lock, mode)
  return not has_queue(lock, mode) or is_at_front() or is_next(req, lock, mode)
end

return serve_unless_full(function(ttl, label, mode, age, marker)
  local lock = load()
  member = readers.member()
  local req = request()
  local shared = readers.hold(lock)
  local queue = has_queue(lock, mode)
  local ends = readers.ends(me)
  local was_granted = ends > 0
  local still_holds = shared and ends > now
  local lease_ended = was_granted and not still_holds
  local writer_holds = lock.held and not shared

  if redis.call('GET', tombstone(me)) or lease_ended then
    return reply('finished')
  elseif was_granted then -- a retry
    readers.renew(lock, renewed(ends, ttl))
    return reply('ok', readers.by_id(me).token)
  end
  -- Other readers prove nothing, because the server may have lost a later writer.
  local recovery = not writer_holds and recovery_left(ttl, age, marker)
  if recovery then
    return postpone(req, lock, mode, recovery)
  elseif writer_holds or not may_pass_queue(req, lock, mode) then
    return refuse(req, lock, mode)
  elseif not bury(req, lock, 'lost') then
    return reply('undeclared', 0, {id = lock.id})
  end
  if queue then
    dequeue(member)
    lock.head = first_waiter()
  end
  local token = readers.add(lock, now + ttl, label)
  if lock.head ~= '' then
    readers.wake(shared)
  end
  return reply('ok', token)
end)

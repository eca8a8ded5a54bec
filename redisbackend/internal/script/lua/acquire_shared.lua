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

return serve_unless_full(function(ttl, label, mode)
  local lock = load()
  member = readers.member()
  local shared, queue = readers.hold(lock), has_queue(lock, mode)
  local ends = readers.ends(me)

  if redis.call('GET', tombstone(me)) or ends > 0 and (ends <= now or not shared) then
    return reply('finished')
  elseif ends > 0 then -- a retry
    readers.renew(lock, now + ttl)
    return reply('ok', readers.by_id(me).token)
  elseif lock.held and not shared or queue and not is_at_front() and not is_my_turn(lock, mode) then
    return refuse(lock, mode)
  elseif not bury(lock, 'lost') then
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

-- A release grants the lock to the first waiter, if that has only just polled. Its poll leaves an offer
-- in the cached head:
--
--   <id>\127<time of the poll>,<window>,<TTL>,<escaped label> <channel>
--
-- A script that knows nothing of offers takes that for a member that has left the queue. It can still
-- wake the waiter, and it drops the offer when it updates the head.

local function escape(label)
  return (string.gsub(label, '[%s%%]', function(c) return string.format('%%%02X', string.byte(c)) end))
end

local function unescape(label)
  return (string.gsub(label, '%%(%x%x)', function(hex) return string.char(tonumber(hex, 16)) end))
end

-- Stores the offer of the current call, which is first in the queue.
local function make_offer(lock, window, ttl, label)
  lock.head = me .. '\127' .. table.concat({digits(now), window, ttl, escape(label)}, ',') .. ' ' .. channel
  redis.call('SET', key, encode(lock), 'KEEPTTL')
end

-- Returns the offer of the first waiter, if its window is open.
local function open_offer(lock)
  local id, polled, window, ttl, label, listens =
    string.match(lock.head, '^([^\127]+)\127(%d+),(%d+),(%d+),(%S*) (%S+)$')
  if id and tonumber(polled) <= now and now <= polled + window then
    return {id = id, polled = polled, ttl = ttl, label = label, channel = listens}
  end
end

-- Reports whether a process is subscribed at this server. The notice of the grant cannot serve as
-- that test, because a cluster delivers a message to other servers without counting it.
local function is_listening(listens)
  local listeners = redis.pcall('PUBLISH', listens, '')
  return type(listeners) == 'number' and listeners > 0
end

-- Wakes the first waiter as the lock changes hands, so that its offer is there by the next release.
-- If the last hold was long, that offer would probably be too old.
local function wake_early(lock, last_hold)
  if last_hold < GRACE then
    publish('wake', lock.head)
  end
end

-- Grants a lock that is being released to the waiter with an offer, and reports whether it did.
local function hand_off(lock)
  local offer = open_offer(lock)
  if not offer or not is_listening(offer.channel) then
    return false
  end
  local waiter = offer.id .. ' ' .. offer.channel
  if not redis.call('ZSCORE', order, waiter) then
    return false
  end
  dequeue(waiter)
  local last_hold = now - lock.token
  lock.head = first_waiter()
  lock.token = next_token(lock)
  lock.ends = now + offer.ttl
  lock.since = now -- see is_unclaimed
  lock.id = offer.id
  lock.channel = offer.channel
  lock.label = unescape(offer.label)
  save(lock)
  redis.pcall('PUBLISH', offer.channel, table.concat({'grant', offer.id, offer.polled, digits(lock.token)}, ' '))
  wake_early(lock, last_hold)
  return true
end

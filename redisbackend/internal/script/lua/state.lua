-- The start of every script: common arguments, replies, and the state of a lock.
-- docs/redis.md describes the stored format. Times are microseconds on the server's clock.
--
-- KEYS  1 state   2, 3 queue   4 the request's tombstone   5 the previous holder's tombstone
-- ARGV  1 request ID   2 channel   3 retention   4 "true" to pin held locks   5... per script
local key = KEYS[1]
local me, channel, retention, pin = ARGV[1], ARGV[2], tonumber(ARGV[3]), ARGV[4] == 'true'

-- While a cluster migrates the slot, only the state can be declared. See Call.StateOnly.
local migrating = #KEYS == 1

local NOBODY = '\127' -- as id: the lock was broken or yielded. No request has this ID.
local BURIED = '-' -- as channel: the last holder needs no further tombstone

-- Values of the field "covers". Earlier releases store the time up to which the key's expiry
-- covers a lease. Both values are in the past, so those releases set a new expiry when they grant.
local EXPIRING, PINNED = '0000000000', '0000000001'

local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]

-- Every script returns reply(...). ParseReply decodes it.
local function reply(status, token, more)
  if not more then
    return {status, now, token}
  end
  return {status, now, token, more.remaining or 0, more.position or 0, more.waiters or 0,
    more.id or '', more.label or ''}
end

local function digits(n)
  return n == 0 and '0000000000000000' or string.format('%016.0f', n)
end

local function millis(micros)
  return string.format('%.0f', math.ceil(micros / 1000))
end

local function load()
  local value = redis.call('GET', key)
  if not value then
    return {token = 0, ends = 0, since = now, id = NOBODY, channel = BURIED, label = '', head = ''}
  end
  local token, ends, since, covers, size, id, listens, rest =
    string.match(value, '^(%d+) (%d+) (%d+) (%d+) (%d+) (%S+) (%S+) (.*)$')
  if not token then
    error('key ' .. key .. ' does not hold a lock: choose another prefix')
  end
  local split = #rest - tonumber(size)
  ends = tonumber(ends)
  return {
    exists = true, held = ends > now,
    token = tonumber(token), ends = ends, since = tonumber(since), covers = covers,
    id = id, channel = listens,
    label = string.sub(rest, 1, split), head = string.sub(rest, split + 1),
  }
end

local function encode(lock)
  return digits(lock.token) .. ' ' .. digits(lock.ends) .. ' ' .. digits(lock.since) .. ' ' ..
    lock.covers .. string.format(' %04d ', #lock.head) ..
    lock.id .. ' ' .. lock.channel .. ' ' .. lock.label .. lock.head
end

-- Returns how many milliseconds to keep the state. A token that is ahead of the clock is kept until
-- the clock has passed it.
local function lifetime(lock)
  return millis(math.max(lock.token, lock.ends, now) - now + retention)
end

-- Stores the state. A pinned key has no expiry, so volatile-* policies cannot evict it.
local function save(lock)
  if pin and lock.ends > now then
    lock.covers = PINNED
    redis.call('SET', key, encode(lock))
  else
    lock.covers = EXPIRING
    redis.call('SET', key, encode(lock), 'PX', lifetime(lock))
  end
end

-- Like save, but also works on a server that is out of memory: Redis lets a script go on writing
-- after its first write, and PEXPIRE needs no memory.
local function overwrite(lock)
  redis.call('PEXPIRE', key, lifetime(lock))
  save(lock)
end

local function tombstone(id)
  return key .. ':gone:' .. id
end

-- Reports whether the script may use the tombstone of another request.
local function declared(id)
  return migrating or KEYS[5] == tombstone(id)
end

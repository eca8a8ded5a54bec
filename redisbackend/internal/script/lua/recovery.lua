-- A server that has restarted or was promoted may lack leases whose holders are still valid. So it
-- grants nothing until a lease with the request's TTL would have ended, or for MAX_RECOVERY.
--
-- Two kinds of server wait only for ROLL_CALL, within which clients reconnect and check their locks.
-- One has restarted with its append-only file. The other seems new: neither its data nor a client
-- shows that it had a predecessor.
--
-- A takeover is a table: since is when the server took over, and limit is when its recovery ends at
-- the latest. The server keeps it in a marker, which docs/formats.md describes. Acquires do not declare
-- that key, because a cluster would refuse them, and so would a server whose user may not access it.
--
-- age is how long ago the client first reached its servers, or 0 in its first call.

local SECOND = 1000000

-- Returns a command's text, or '' if the server refuses it.
local function ask(...)
  local text = redis.pcall(...)
  return type(text) == 'string' and text or ''
end

-- Returns a field of INFO, or nil if it is missing or negative.
local function field(text, name)
  local _, last = string.find(text, name .. ':', 1, true)
  return last and string.match(text, '^%w+', last + 1)
end

local function has_append_only_file()
  return field(ask('INFO', 'persistence'), 'aof_enabled') == '1'
end

-- Reports whether a member of a cluster knew the others when it started. A new one has to meet them.
local function has_rejoined()
  local cluster = ask('CLUSTER', 'INFO')
  local members = tonumber(field(cluster, 'cluster_known_nodes') or 0)
  return members > 1 and not string.find(cluster, 'messages_meet', 1, true)
end

-- Describes the server's process, or returns nil if the server does not tell.
local function read_process(age)
  local server = ask('INFO', 'server')
  local run = field(server, 'run_id')
  if not run then
    return nil
  end
  -- The uptime counts whole seconds. It is negative if the clock was set back.
  local uptime = tonumber(field(server, 'uptime_in_seconds') or time[1])
  local latest_start = (time[1] - uptime + 1) * SECOND
  local is_member = string.find(server, '_mode:cluster', 1, true)
  return {
    run = run,
    started = math.min(now, latest_start),
    roll_call_ends = latest_start + ROLL_CALL, -- the same in every call, so FLUSHALL does not prolong it
    had_predecessor = age > (uptime + 1) * SECOND or is_member and has_rejoined(),
  }
end

-- Returns the takeover of a server that has no marker. Only a restart shows.
local function takeover_without_marker(process)
  local recent = now < process.started + MAX_RECOVERY
  if recent and process.had_predecessor and not has_append_only_file() then
    return {since = process.started, limit = process.started + MAX_RECOVERY}
  end
  return {since = process.started, limit = process.roll_call_ends}
end

-- Returns the takeover that follows the marked one, which is nil if the server has no data of ours.
local function next_takeover(marked, process, promoted, age)
  local started = process.started
  if not marked and (age == 0 or not promoted) then -- a first client cannot date a promotion
    return {since = started, limit = process.roll_call_ends, kind = 'new'}
  elseif promoted then -- Redis does not say when
    return {since = now, limit = now + MAX_RECOVERY, kind = 'used'}
  elseif process.run == marked.run then -- a first replica has come, or the last has gone
    return marked
  elseif has_append_only_file() then -- clients cannot check their locks until it is loaded
    local roll_call_ends = math.min(now + ROLL_CALL, started + MAX_RECOVERY)
    return {since = started, limit = math.max(marked.limit, roll_call_ends), kind = 'used'}
  end
  return {since = started, limit = started + MAX_RECOVERY, kind = 'used'}
end

local function decode_marker(value)
  local history, run, since, limit, kind = string.match(value or '', '^%d+ (%w+) (%w+) (%d+) (%d+) (%a+)$')
  if not history then
    return nil
  elseif tonumber(limit) > now + MAX_RECOVERY then -- the clock was set back
    since, limit = now, now + MAX_RECOVERY
  end
  return {history = history, run = run, since = tonumber(since), limit = tonumber(limit), kind = kind}
end

-- Compares the server with its marker, whose value is stored, and updates that. Returns the takeover, or nil
-- if the server does not tell.
local function examine(marker, stored, age)
  local replication = ask('INFO', 'replication')
  if field(replication, 'role') == 'slave' then
    return {since = 0, limit = 0} -- the grant fails, which makes the client look for the primary
  end
  -- A restart and a promotion both change the replication ID.
  local history = field(replication, 'master_replid') or 'unknown'
  local takeover = decode_marker(stored)
  local same_history = takeover and takeover.history == history
  if not same_history or history == 'unknown' or takeover.kind == 'new' then
    local process = read_process(age)
    if not process then
      return nil
    end
    local promoted = not same_history and field(replication, 'second_repl_offset')
    takeover = next_takeover(takeover, process, promoted, age)
    takeover.run = process.run
    local latest_limit = takeover.since + MAX_RECOVERY
    if takeover.kind == 'new' and (process.had_predecessor or now > latest_limit) then
      takeover.limit = latest_limit
      takeover.kind = 'used'
    end
  end
  local passed = takeover.limit <= now and now or 0
  local value = table.concat(
    {digits(passed), history, takeover.run, digits(takeover.since), digits(takeover.limit), takeover.kind}, ' ')
  if value ~= stored then
    redis.pcall('SET', marker, value) -- if the server is full, the next call examines it again
  end
  return takeover
end

-- Returns the server's takeover, or nil if it has none that matters. marker is a key or NO_MARKER.
--
-- INFO is slow, so an examination that was passed lasts for EXAMINED. Its time is in the data, so a server
-- that has replaced this one is examined at once, whichever connection or proxy the call comes through.
local function find_takeover(marker, age)
  local stored = marker ~= NO_MARKER and redis.pcall('GET', marker)
  if marker == NO_MARKER or type(stored) == 'table' then
    local process = read_process(age)
    return process and takeover_without_marker(process)
  end
  local passed = stored and tonumber(string.sub(stored, 1, 16))
  if passed and passed <= now and now < passed + EXAMINED then
    return nil
  end
  return examine(marker, stored, age)
end

-- Returns how much longer a request must wait after a takeover, or nil.
local function time_left(takeover, ttl)
  local left = takeover and math.min(takeover.since + ttl, takeover.limit) - now
  return left and left > 0 and left or nil
end

local searched, found -- by an earlier call of this script

-- Returns how much longer an acquire must wait, or nil. An empty marker skips the recovery.
local function recovery_left(ttl, age, marker)
  if marker == '' then
    return nil
  elseif not searched then
    searched = true
    -- During a migration, the marker may be that of the other server.
    found = find_takeover(migrating and NO_MARKER or marker, tonumber(age))
  end
  return time_left(found, ttl)
end

-- Shared by the Redlock scripts. A vote is a lock whose label starts with the attempt that won it,
-- so that a late message from one attempt cannot undo a later attempt.

local function attempt_of(lock)
  return tonumber(string.match(lock.label, '^%d+') or 0)
end

-- Returns the time since which the server has lost no data, or nil if that is unknown.
-- The call's fifth key is the marker.
local function intact_since()
  local since = string.match(redis.call('GET', KEYS[offset + 5]) or '', '(%d+)$')
  if since and tonumber(since) <= now then -- otherwise the clock was set back
    return tonumber(since)
  end
end

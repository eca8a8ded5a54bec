-- See Store.Mark. The key is the marker: "<run ID> <time since which no data was lost>".
return serve(function(durable)
  durable = durable == 'true'
  local info = redis.pcall('INFO')
  if type(info) ~= 'string' or not string.find(info, 'run_id:') then
    return redis.error_reply('ERR Redlock needs the command INFO to detect restarts')
  elseif string.find(info, 'role:slave') then
    return redis.error_reply('ERR the server is a read-only replica')
  elseif durable and string.find(info, 'aof_enabled:0') then
    return redis.error_reply('ERR durable=true needs appendonly yes and appendfsync always')
  end
  local run = string.match(info, 'run_id:(%x+)')
  local uptime = tonumber(string.match(info, 'uptime_in_seconds:(-?%d+)'))
  -- A promoted replica has its primary's marker, but may lack the latest votes.
  local promoted = not string.find(info, 'second_repl_offset:-1', 1, true)

  local marked, since = string.match(redis.call('GET', key) or '', '^(%x+) (%d+)$')
  since = since and tonumber(since)
  if marked ~= run or since > now then
    if not marked or promoted or since > now then
      since = now
    elseif not durable then -- uptime is in whole seconds, and may be rounded up
      since = math.max(since, math.min(now, now - (uptime - 1) * 1000000))
    end
    redis.call('SET', key, run .. ' ' .. digits(since))
  end
  return reply('ok', 0, {id = run})
end)

-- See Store.RollCall. The only key is the marker.
return serve(function(age)
  local takeover = examine(key, redis.call('GET', key), tonumber(age))
  if not takeover then
    return reply('skipped')
  end
  return reply('ok', takeover.since, {remaining = time_left(takeover, MAX_RECOVERY)})
end)

-- Returns the run ID of the server that runs the script, or nothing. See Examiner.identify in package review.
local info = redis.pcall('INFO', 'server')
return type(info) == 'string' and string.match(info, 'run_id:(%x+)')

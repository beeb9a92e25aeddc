-- A wrk script. Arguments: METHOD PATH BODY CLIENTS.
-- "<n>" in the body becomes the request's number, and "<client>" in the path that number modulo CLIENTS.
-- The output is "warm N" after about N responses, and "done RESPONSES HTTP_ERRORS SOCKET_ERRORS" at the end.
local WARMUP_PER_CLIENT = 16
local method, path, body, clients
local sent = 0

function init(args)
  method, path, body, clients = args[1], args[2], args[3], tonumber(args[4])
end

function request()
  sent = sent + 1
  if sent == clients * WARMUP_PER_CLIENT then
    print("warm", sent - clients)
    io.flush()
  end
  local payload = body ~= "" and body:gsub("<n>", sent) or nil
  return wrk.format(method, (path:gsub("<client>", sent % clients)), nil, payload)
end

function done(summary)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.timeout
  print("done", summary.requests, errors.status, failed)
end

-- The middleware that HAProxy's own rules cannot express. See middleware.py for the callers.
-- HAProxy goes on to the next rule after a Lua error, so each action only grants access, by setting txn.verdict.

local AUTH_TIMEOUT_S = 35
local MAX_HEAD_BYTES, MAX_BODY_BYTES = 65536, 15000
local MAX_INTERIM_RESPONSES = 5
local CACHE_ENTRIES = 10000
local VERIFY_SHARE, VERIFY_BURST_S = 0.2, 0.5 -- The time that a namespace can spend on password hashes.

local function set_of(list)
  local members = {}
  for name in list:gmatch("[^,]+") do members[name] = true end
  return members
end

local HOP_BY_HOP = set_of("connection,content-length,expect,keep-alive,te,trailer,transfer-encoding,upgrade")

local function now_s()
  local time = core.now()
  return time.sec + time.usec / 1e6
end

-- Each namespace has its own caches. A full one drops the half that was used least recently.
local caches = {}

local function cached(name, key, initial)
  local cache = caches[name] or {new = {}, old = {}, size = 0}
  caches[name] = cache
  local value = cache.new[key]
  if value == nil then
    value = cache.old[key] or initial
    if value == nil then return nil end
    if cache.size >= CACHE_ENTRIES then cache.old, cache.new, cache.size = cache.new, {}, 0 end
    cache.new[key], cache.size = value, cache.size + 1
  end
  return value
end

local function refilled_bucket(namespace, key, rate, burst)
  local time_s = now_s()
  local bucket = cached("buckets " .. namespace, key, {tokens = burst, time_s = time_s})
  bucket.tokens = math.min(burst, bucket.tokens + math.max(0, time_s - bucket.time_s) * rate)
  bucket.time_s = time_s
  return bucket
end

core.register_action("rate_limit", {"http-req"}, function(txn, namespace, rule, rate, burst)
  local bucket = refilled_bucket(namespace, rule .. txn:get_var("txn.network"), tonumber(rate), tonumber(burst))
  if bucket.tokens >= 1 then
    bucket.tokens = bucket.tokens - 1
    txn:set_var("txn.verdict", "pass")
  end
end, 4)

-- The path as the most lenient application would read it.
core.register_converters("lenient_path", function(path)
  local decoded = path:gsub("%%(%x%x)", function(hex) return string.char(tonumber(hex, 16)) end)
  local segments = {}
  for segment in decoded:lower():gmatch("[^/\\]+") do
    local name = segment:match("^[^;]*")
    if name ~= "" and name ~= "." then segments[#segments + 1] = "/" .. name end
  end
  return table.concat(segments) .. "/?"
end)

-- Basic auth

local CRYPT_DIGITS = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
local CRYPT_BYTE_ORDER = {{1, 7, 13}, {2, 8, 14}, {3, 9, 15}, {4, 10, 16}, {5, 11, 6}, {12}}

-- htpasswd's default hash, which the C library does not support.
local function md5_crypt(txn, password, magic, salt)
  local function md5(text) return txn.c:digest(text, "md5") end
  local text = password .. magic .. salt .. md5(password .. salt .. password):rep(#password // 16 + 1):sub(1, #password)
  local bits = #password
  while bits > 0 do
    text, bits = text .. (bits & 1 == 1 and "\0" or password:sub(1, 1)), bits >> 1
  end
  local sum = md5(text)
  for round = 0, 999 do
    local middle = (round % 3 > 0 and salt or "") .. (round % 7 > 0 and password or "")
    sum = md5(round % 2 == 1 and password .. middle .. sum or sum .. middle .. password)
  end
  local hash = magic .. salt .. "$"
  for _, positions in ipairs(CRYPT_BYTE_ORDER) do
    local value = 0
    for _, position in ipairs(positions) do value = value << 8 | sum:byte(position) end
    for _ = 0, #positions do
      hash, value = hash .. CRYPT_DIGITS:sub(value % 64 + 1, value % 64 + 1), value >> 6
    end
  end
  return hash
end

local function is_correct(txn, password, hash, userlist)
  local magic, salt = hash:match("^(%$%a*1%$)([^$]*)")
  if magic then return md5_crypt(txn, password, magic, salt) == hash end
  if hash:sub(1, 5) == "{SHA}" then return txn.c:base64(txn.c:sha1(password)) == hash:sub(6) end
  local result = txn.f:http_auth(userlist)
  return result == 1 or result == true
end

local function estimated_cost_s(hash)
  return 0.001 * 2 ^ (tonumber(hash:match("^%$2.%$(%d+)") or 6) - 4)
end

-- Hashing blocks HAProxy's thread, so correct passwords are cached and other attempts are rate limited.
core.register_action("basic_auth", {"http-req"}, function(txn, namespace, userlist)
  local hash, password = txn:get_var("txn.hash"), txn.f:http_auth_pass()
  if not hash or not password or #password > 256 then return end
  local key = txn.c:digest(hash .. ":" .. password, "sha256")
  if not cached("logins " .. namespace, key) then
    local shared = refilled_bucket(namespace, "hashing", VERIFY_SHARE, VERIFY_BURST_S)
    local own = refilled_bucket(namespace, "hashing " .. txn:get_var("txn.network"), VERIFY_SHARE / 10, VERIFY_BURST_S / 2)
    if shared.tokens <= 0 or own.tokens <= 0 then return txn:set_var("txn.verdict", "busy") end
    shared.tokens, own.tokens = shared.tokens - estimated_cost_s(hash), own.tokens - estimated_cost_s(hash)
    if not is_correct(txn, password, hash, userlist) then return end
    cached("logins " .. namespace, key, true)
  end
  txn:set_var("txn.verdict", "pass")
end, 2)

-- Forward auth

local function auth_request(txn, backend, service, path, selected)
  local own = {
    ["host"] = service,
    ["x-nomadpy-backend"] = backend,
    ["x-forwarded-for"] = txn:get_var("txn.client"),
    ["x-real-ip"] = txn:get_var("txn.client"),
    ["x-forwarded-proto"] = txn:get_var("txn.scheme"),
    ["x-forwarded-host"] = txn:get_var("txn.host"),
    ["x-forwarded-method"] = txn.f:method(),
    ["x-forwarded-uri"] = txn:get_var("txn.uri"),
  }
  local lines = {"GET " .. path .. " HTTP/1.1", "connection: close"}
  for name, value in pairs(own) do lines[#lines + 1] = name .. ": " .. value end
  for name, values in pairs(txn.http:req_get_headers()) do
    local hyphenated = name:gsub("%W", "-")
    -- Some services prefer X-Original-URL to the forwarded headers.
    local is_reserved = own[hyphenated] or HOP_BY_HOP[hyphenated] or hyphenated:find("^x%-original%-")
    if not is_reserved and (next(selected) == nil or selected[name]) then
      for index = 0, #values do lines[#lines + 1] = name .. ": " .. values[index] end
    end
  end
  return table.concat(lines, "\r\n") .. "\r\n\r\n"
end

local function read_head(socket)
  local status = tonumber((socket:receive("*l") or ""):match("^HTTP/1%.%d (%d%d%d)") or "")
  local response, size = {status = status, headers = {}}, 0
  while status and size < MAX_HEAD_BYTES do
    local line = socket:receive("*l")
    if line == "" then return response end
    local name, value = (line or ""):match("^([^:]+): *(.*)$")
    if not name then return nil end
    name, size = name:lower(), size + #line
    if name == "content-length" then response.length = tonumber(value) end
    if name == "transfer-encoding" then response.is_chunked = true end
    if not HOP_BY_HOP[name] then table.insert(response.headers, {name = name, value = value}) end
  end
end

-- Returns "" for a body that does not fit in HAProxy's buffer.
local function read_body(socket, response)
  if not response.is_chunked then
    local length = response.length or MAX_BODY_BYTES
    return length > 0 and length <= MAX_BODY_BYTES and socket:receive(length) or ""
  end
  local body = ""
  while true do
    local length = tonumber((socket:receive("*l") or ""):match("^%x%x?%x?%x?%x?%x?") or "0", 16)
    if length == 0 then return body end
    if #body + length > MAX_BODY_BYTES then return "" end
    body = body .. (socket:receive(length + 2) or ""):sub(1, length)
  end
end

local function exchange(request)
  local socket, response = core.tcp(), nil
  socket:settimeout(AUTH_TIMEOUT_S)
  if socket:connect("unix@auth.sock") and socket:send(request) then response = read_head(socket) end
  -- Skip interim responses, such as 103 Early Hints.
  for _ = 1, MAX_INTERIM_RESPONSES do
    if response and response.status < 200 then response = read_head(socket) end
  end
  if response then response.body = read_body(socket, response) end
  socket:close()
  return response
end

local function approve(txn, response, copied, cookies)
  for name in pairs(copied) do txn.http:req_del_header(name) end
  local kept = txn:get_priv() or {}
  for _, header in ipairs(response.headers) do
    if copied[header.name] then txn.http:req_add_header(header.name, header.value) end
    if header.name == "set-cookie" and cookies[header.value:match("^[^=]*")] then table.insert(kept, header.value) end
  end
  txn:set_priv(kept)
  txn:set_var("txn.verdict", "pass")
end

core.register_action("forward_auth", {"http-req"}, function(txn, backend, service, path, lists)
  local selected, copied, cookies = lists:match("^(.*);(.*);(.*)$")
  local response = exchange(auth_request(txn, backend, service, path, set_of(selected)))
  if not response or response.status < 200 or response.status >= 502 then return end
  if response.status < 300 then return approve(txn, response, set_of(copied), set_of(cookies)) end
  local reply = txn:reply({status = response.status, body = response.body})
  for _, header in ipairs(response.headers) do reply:add_header(header.name, header.value) end
  txn:done(reply)
end, 4)

core.register_action("auth_cookies", {"http-res"}, function(txn)
  for _, cookie in ipairs(txn:get_priv() or {}) do txn.http:res_add_header("set-cookie", cookie) end
end)

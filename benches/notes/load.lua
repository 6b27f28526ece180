-- The requests of benches/notes.py: wrk ... -- TOKENS_FILE RUN SHARE_OF_WRITES LIMIT IS_UNIQUE

local tokens, count = {}, 0
local run, writes, limit, is_unique
local NOTE = '{"title":"Note %d","body":"Buy milk, bread and apples on the way home, and call the dentist."}'

function init(arguments)
  for token in io.lines(arguments[1]) do tokens[#tokens + 1] = token end
  run, writes, limit = tonumber(arguments[2]), tonumber(arguments[3]), arguments[4]
  is_unique = arguments[5] == "True"
  math.randomseed(run)
end

local function post(name, header, body)
  return "POST /v1/machines/notes/" .. name .. " HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer "
    .. tokens[math.random(#tokens)] .. "\r\nContent-Type: application/json\r\n" .. header
    .. "Content-Length: " .. #body .. "\r\n\r\n" .. body
end

function request()
  count = count + 1
  if math.random() < writes then
    return post("add", ("Idempotency-Key: %08x-%d-%d\r\n"):format(math.random(2 ^ 30), run, count), NOTE:format(count))
  end
  local before = is_unique and os.date('!,"before":"%Y-%m-%dT%H:%M:%SZ"', 4e9 + run * 1e6 + count) or ""
  return post("newest", "", '{"limit":' .. limit .. before .. "}")
end

function done(summary, latency)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
  print(summary.requests, summary.duration, latency:percentile(99), failed)
end

-- The requests of benches/orders.py: wrk ... -- SEED WAREHOUSES NAME_SHIFT CUSTOMER_SHIFT ITEM_SHIFT
-- The shifts are the constants C of NURand, in clause 2.1.6 of the TPC-C specification.

local DISTRICTS, CUSTOMERS, ITEMS = 10, 3000, 100000
local SYLLABLES = { [0] = "BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING" }
local UNKNOWN_ITEM = ('"error":{"unknown-item":%d}'):format(ITEMS + 1)
local random = math.random
local warehouses, name_shift, customer_shift, item_shift

-- These are globals, so that `done` can read them from the thread.
invalid_orders, rollbacks, failure = 0, 0, nil

function init(arguments)
  math.randomseed(tonumber(arguments[1]))
  warehouses = tonumber(arguments[2])
  name_shift = tonumber(arguments[3])
  customer_shift = tonumber(arguments[4])
  item_shift = tonumber(arguments[5])
end

local function nurand(mask, shift, low, high)
  return (bit.bor(random(0, mask), random(low, high)) + shift) % (high - low + 1) + low
end

local function customer_id()
  return nurand(1023, customer_shift, 1, CUSTOMERS)
end

local function customer_lookup()
  if random(100) > 60 then return ('{"by-id":%d}'):format(customer_id()) end
  local number = nurand(255, name_shift, 0, 999)
  local hundreds, tens = math.floor(number / 100), math.floor(number / 10) % 10
  return ('{"by-last-name":"%s%s%s"}'):format(SYLLABLES[hundreds], SYLLABLES[tens], SYLLABLES[number % 10])
end

local function other_warehouse(home)
  if warehouses == 1 then return home end
  return (home - 1 + random(warehouses - 1)) % warehouses + 1
end

local function new_order(warehouse, district)
  local lines, count = {}, random(5, 15)
  for number = 1, count do
    local item = nurand(8191, item_shift, 1, ITEMS)
    if number == count and random(100) == 1 then
      item, invalid_orders = ITEMS + 1, invalid_orders + 1
    end
    local supplier = random(100) == 1 and other_warehouse(warehouse) or warehouse
    lines[number] = ('{"item":%d,"supplier":%d,"quantity":%d}'):format(item, supplier, random(10))
  end
  return ('"district":%d,"customer":%d,"lines":[%s]')
    :format(district, customer_id(), table.concat(lines, ","))
end

local function payment(warehouse, district)
  local payer_warehouse, payer_district = warehouse, district
  if random(100) <= 15 then
    payer_warehouse, payer_district = other_warehouse(warehouse), random(DISTRICTS)
  end
  return ('"district":%d,"payer":{"warehouse":%d,"district":%d,"customer":%s},"amount":%d')
    :format(district, payer_warehouse, payer_district, customer_lookup(), random(100, 500000))
end

local function order_status(district)
  return ('"district":%d,"customer":%s'):format(district, customer_lookup())
end

-- Returns a function's name, and its arguments after the warehouse.
local function choose(warehouse, district)
  local percent = random(100)
  if percent <= 45 then return "new-order", new_order(warehouse, district) end
  if percent <= 88 then return "payment", payment(warehouse, district) end
  if percent <= 92 then return "delivery", ('"carrier":%d'):format(random(10)) end
  if percent <= 96 then return "order-status", order_status(district) end
  return "stock-level", ('"district":%d,"threshold":%d'):format(district, random(10, 20))
end

function request()
  local warehouse = random(warehouses)
  local name, arguments = choose(warehouse, random(DISTRICTS))
  local body = ('{"warehouse":%d,%s}'):format(warehouse, arguments)
  return "POST /v1/machines/orders/" .. name .. " HTTP/1.1\r\nHost: localhost\r\n"
    .. "Content-Type: application/json\r\nContent-Length: " .. #body .. "\r\n\r\n" .. body
end

function response(status, _, body)
  if status == 422 and body:find(UNKNOWN_ITEM, 1, true) then
    rollbacks = rollbacks + 1
  elseif status ~= 200 then
    failure = failure or status .. " " .. body
    wrk.thread:stop()
  end
end

local only_thread

function setup(thread)
  only_thread = thread
end

function done(summary)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.timeout
  if only_thread:get("failure") then
    print(only_thread:get("failure"))
    failed = failed + 1
  end
  local invalid, refused = only_thread:get("invalid_orders"), only_thread:get("rollbacks")
  print(summary.requests, summary.duration, invalid, refused, failed)
end

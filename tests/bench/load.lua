-- The wrk script for the HTTP loads. If BENCH_OPERATION is "get", it requests the URL unchanged. If
-- it is "put", it writes 128 bytes to one of 10,000 keys. The value contains a counter, so every
-- PUT changes its key. If it is "template", it sends BENCH_BODY to the URL's path, and replaces
-- "@KEY" in both by one of 20,000 keys and "@COUNT" by twelve digits that differ each time. At the
-- end, the script prints the line "RESULT {json}" for loads.py.

local KEY_COUNT = 10000
local VALUE_BYTES = 128

local operation = os.getenv("BENCH_OPERATION")
local stamp = os.getenv("BENCH_STAMP") or "0"
local threads = {}

wrk.headers["X-Consul-Token"] = os.getenv("BENCH_TOKEN")

function setup(thread)
    thread:set("thread_number", #threads)
    table.insert(threads, thread)
end

if operation == "put" then
    acknowledged = 0 -- These are global because done() reads them with thread:get().
    refused = 0
    local count = 0

    function request()
        count = count + 1
        local value = stamp .. "-" .. thread_number .. "-" .. count .. "-"
        value = value .. string.rep("x", VALUE_BYTES - #value)
        local path = wrk.path .. thread_number .. "-" .. count % KEY_COUNT
        return wrk.format("PUT", path, nil, value)
    end

    -- A status of 200 is not enough: a PUT that had no effect returns 200 with the body "false".
    function response(status, headers, body)
        if status >= 200 and status < 300 and body:sub(1, 4) == "true" then
            acknowledged = acknowledged + 1
        else
            refused = refused + 1
        end
    end
end

if operation == "template" then
    local body = os.getenv("BENCH_BODY")
    local count = tonumber(stamp:sub(-9))

    function request()
        count = count + 1
        local fields = {
            KEY = string.format("vault/sys/token/id/h%064d", math.random(2 * KEY_COUNT)),
            COUNT = string.format("%012d", count),
        }
        return wrk.format("PUT", (wrk.path:gsub("@(KEY)", fields)), nil,
            (body:gsub("@(KEY)", fields):gsub("@(COUNT)", fields)))
    end
end

function done(summary, latency, requests)
    local errors = summary.errors
    local good = summary.requests - errors.status
    local bad = errors.status
    if operation == "put" then
        good, bad = 0, 0
        for _, thread in ipairs(threads) do
            good = good + thread:get("acknowledged")
            bad = bad + thread:get("refused")
        end
    end
    bad = bad + errors.connect + errors.read + errors.write + errors.timeout
    io.write(string.format('RESULT {"operations": %d, "errors": %d, "duration_us": %d, ' ..
        '"latency_us_p50": %d, "latency_us_p99": %d}\n', good, bad, summary.duration,
        latency:percentile(50), latency:percentile(99)))
end

-- Takes credit from buckets that edges share. It creates no credit and reads no clock: edges transfer credit to it.
--
-- KEYS: one for each bucket. ARGV: how long an unused bucket is kept (ms), then for each bucket the credit that the
-- request needs, the credit to transfer to it (below zero: a debt, paid as far as there is credit), and its capacity.
-- Returns 0 or the number of the first bucket with too little credit (then nothing is taken from any), how many buckets
-- had invalid values, and for each bucket its level, its total demand, and what is left of the debt.
local LIMIT = 4503599627370496 -- 2^52: sums of two of these are exact.
local function count(text)
  local number = string.match(text, '^%d+$') and tonumber(text)
  if number and number <= LIMIT then return number end
end
local short, broken, buckets, answer = 0, 0, {}, {}
for i = 1, #KEYS do
  local need, transfer = tonumber(ARGV[3 * i - 1]), tonumber(ARGV[3 * i])
  local capacity = tonumber(ARGV[3 * i + 1])
  local stored = redis.pcall('HMGET', KEYS[i], 'level', 'wanted')
  local level, wanted = 0, 0
  if stored.err or (stored[1] and not count(stored[1])) or (stored[2] and not count(stored[2])) then
    redis.call('DEL', KEYS[i])
    broken = broken + 1
  else
    level, wanted = stored[1] and count(stored[1]) or 0, stored[2] and count(stored[2]) or 0
  end
  level = level + transfer
  local unpaid = math.max(0, -level)
  level = math.min(math.max(0, level), capacity)
  if need > 0 and short == 0 and (unpaid > 0 or level < need) then short = i end
  buckets[i] = { level = level, wanted = wanted, unpaid = unpaid, need = need, transfer = transfer }
end
answer[1], answer[2] = short, broken
for i, bucket in ipairs(buckets) do
  if short == 0 then bucket.level = bucket.level - bucket.need end
  bucket.wanted = (bucket.wanted + bucket.need) % LIMIT
  if bucket.need > 0 or bucket.transfer ~= 0 then
    local level, wanted = string.format('%.0f', bucket.level), string.format('%.0f', bucket.wanted)
    redis.call('HSET', KEYS[i], 'level', level, 'wanted', wanted)
    redis.call('PEXPIRE', KEYS[i], ARGV[1])
  end
  answer[3 * i], answer[3 * i + 1], answer[3 * i + 2] = bucket.level, bucket.wanted, bucket.unpaid
end
return answer

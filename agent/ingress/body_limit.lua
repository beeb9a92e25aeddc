-- Ends a request whose body grows past txn.body_limit. See body_limits.py.

local BodyLimit = {id = "body limit", flags = filter.FLT_CFG_FL_HTX}
BodyLimit.__index = BodyLimit

function BodyLimit:new()
  return setmetatable({received = 0}, BodyLimit)
end

function BodyLimit:http_headers(txn, message)
  if not message:is_resp() then
    self.limit = txn:get_var("txn.body_limit")
    filter.register_data_filter(self, message.channel)
  end
end

function BodyLimit:http_payload(txn, message)
  -- Unlike message:input(), this leaves out trailers.
  self.received = self.received + #(message:body() or "")
  if self.received > self.limit then
    txn:set_var("txn.too_large", true)
    return filter.ERROR
  end
end

core.register_filter("body_limit", BodyLimit, function(class) return class end)

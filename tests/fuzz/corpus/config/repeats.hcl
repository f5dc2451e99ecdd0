acl = { enabled = true }
acl = { tokens { agent = "t" } }
service {
  name = " a"
  check = { ttl = "1s" }
  checks = { ttl = "2s" }
  checks = [{ header { A = ["b"] } }]
}
retry_join = [""]
retry_join = ["a "]

# The agent reads all .hcl and .json files in this directory.
# Check them with: tribune validate /etc/tribune.d

data_dir = "/var/lib/tribune"

# A single server that only this machine can reach.
server           = true
bootstrap_expect = 1
bind_addr        = "127.0.0.1"

# For a cluster, replace those three lines before the first start.
# On each of three servers:
#   server           = true
#   bootstrap_expect = 3
# On every machine, with the same key from `tribune keygen`:
#   retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
#   encrypt    = "..."
# Or let `tribune setup` write the files of a cluster with TLS and access control, and delete this one.

# On each server, for a backup every hour. The user tribune must be able to write there.
#   backup { directory = "/mnt/backups/tribune" }

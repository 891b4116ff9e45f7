//! The keys inside `audit.sink` and `connect.ca_config`.

use super::key::{BlockKey, block_keys};

pub const KEYS: &[BlockKey] = block_keys! {
    "audit.sink.path" "string" "`audit/audit.json` in `data_dir`"
        : "The file to write. Each sink needs a different one. With `-dev`, the path is \
           required.";
    "audit.sink.mode" "string" "`\"0600\"`" : "The permissions of the file, as an octal string.";
    "audit.sink.delivery_guarantee" "string" "`\"best-effort\"`"
        : "With `\"enforced\"`, the agent refuses requests while it cannot write to this file. \
           With `\"best-effort\"`, it keeps serving them.";
    "audit.sink.rotate_duration" "duration" "`\"24h\"`"
        : "How long the agent writes to the file before it starts a new one.";
    "audit.sink.rotate_bytes" "integer" "`0`"
        : "The size in bytes at which the agent starts a new file. With 0, the size is not \
           limited.";
    "audit.sink.rotate_max_files" "integer" "`0`"
        : "How many old files to keep. Use 0 to keep all of them, or -1 to keep none.";
    "audit.sink.type" "string" "`\"file\"`" : "The kind of sink. Only `\"file\"` is accepted.";
    "audit.sink.format" "string" "`\"json\"`"
        : "The format of the records. Only `\"json\"` is accepted.";
    "audit.sink.name" "string" "none" : "Accepted for compatibility with Consul, and ignored.";
    "connect.ca_config.leaf_cert_ttl" "duration" "`\"72h\"`"
        : "How long the certificates of services are valid. The minimum is ten seconds, and the \
           agent uses at most half of `root_cert_ttl`.";
    "connect.ca_config.root_cert_ttl" "duration" "`\"87600h\"`"
        : "How long a root certificate of the built-in CA is valid. The default is ten years.";
    "connect.ca_config.cluster_id" "string" "generated"
        : "The UUID in the trust domain of a new cluster, which appears in every service's \
           certificate. Set it if other systems must know the trust domain in advance.";
};

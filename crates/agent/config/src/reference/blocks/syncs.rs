//! The keys inside a `sync` block.

use super::key::{BlockKey, block_keys};

pub const KEYS: &[BlockKey] = block_keys! {
    "sync.prefix" "string" "none"
        : "The KV prefix to follow, such as `\"app/\"`. `sync.folder` requires it, and a \
           template's key names are relative to it.";
    "sync.folder" "string" "none"
        : "The directory that gets one file for each key under the prefix. The agent deletes the \
           files of deleted keys, and leaves other files alone.";
    "sync.template" "string" "none"
        : "The path of a [Jinja template](../user/configuration/nodes.md) that can use keys and \
           services. The agent renders it to `sync.file` whenever they change.";
    "sync.file" "string" "none"
        : "The file to which the agent writes the rendered `sync.template`.";
    "sync.mode" "string" "unchanged, or `\"0644\"` for a new file"
        : "The permissions of the files, as an octal string such as `\"0640\"`. Set it if the keys \
           contain secrets.";
    "sync.owner" "string" "unchanged"
        : "The owner of the files, as `\"user\"`, `\"user:group\"` or `\":group\"`.";
    "sync.check" "list of strings" "none"
        : "A command that validates the new files before they replace the old ones. In its \
           arguments, `{}` stands for the new directory or file. If the command fails, the old \
           files stay.";
    "sync.command" "list of strings" "none"
        : "A command to run after the files have changed, such as `[\"systemctl\", \"reload\", \
           \"app\"]`.";
    "sync.signal" "string" "none"
        : "A signal to send after the files have changed, such as `\"HUP\"`. It needs \
           `sync.pid_file`.";
    "sync.pid_file" "string" "none"
        : "The file with the ID of the process that receives `sync.signal`.";
    "sync.timeout" "duration" "`\"30s\"`"
        : "How long `sync.check` and `sync.command` may each run.";
    "sync.interval" "duration" "`\"200ms\"`"
        : "The minimum time between two updates. Raise it if reloading your application is \
           expensive; the newest values still arrive.";
    "sync.token" "string (secret)" "`acl.tokens.default`"
        : "The token for this block. It must be able to read the whole prefix, and any services \
           that the template uses.";
};

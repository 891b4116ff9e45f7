//! The keys inside a `watches` block.

use super::key::{BlockKey, block_keys};

pub const KEYS: &[BlockKey] = block_keys! {
    "watches.type" "string" "required"
        : "What to watch: `\"key\"`, `\"keyprefix\"`, `\"services\"`, `\"nodes\"`, `\"service\"`, \
           `\"checks\"`, `\"event\"`, `\"query\"`, `\"agent_service\"`, `\"connect_roots\"` or \
           `\"connect_leaf\"`. A key that does not apply to the type is an error.";
    "watches.key" "string" "none" : "The KV key to watch. The type `\"key\"` requires it.";
    "watches.prefix" "string" "none"
        : "The KV prefix to watch. The type `\"keyprefix\"` requires it.";
    "watches.service" "string" "none"
        : "The name of the service to watch. The types `\"service\"` and `\"connect_leaf\"` \
           require it. With `\"checks\"`, it selects the checks of one service.";
    "watches.tag" "string or list of strings" "none"
        : "Limits a `\"service\"` watch to the instances that have all of these tags.";
    "watches.passingonly" "boolean" "`false`"
        : "Limits a `\"service\"` watch to the instances whose checks all pass.";
    "watches.state" "string" "`\"any\"`"
        : "Limits a `\"checks\"` watch to the checks that are `\"passing\"`, `\"warning\"` or \
           `\"critical\"`. It cannot be combined with `watches.service`.";
    "watches.name" "string" "none"
        : "The prepared query to watch, which the type `\"query\"` requires. With `\"event\"`, it \
           selects the events of that name.";
    "watches.service_id" "string" "none"
        : "The ID of a service on this agent. The type `\"agent_service\"` requires it.";
    "watches.filter" "string" "none"
        : "A filter expression that narrows a watch of the type `\"services\"`, `\"nodes\"`, \
           `\"service\"` or `\"checks\"`.";
    "watches.datacenter" "string" "the agent's datacenter" : "The datacenter whose data to watch.";
    "watches.stale" "boolean" "`false`"
        : "Accepts data that may be slightly out of date, so that the watch also works while there \
           is no leader.";
    "watches.token" "string (secret)" "`acl.tokens.default`"
        : "The token with which the watch reads its data.";
    "watches.handler_type" "string" "`\"script\"`"
        : "Use `\"script\"` to run a command, or `\"http\"` to call the URL in \
           `watches.http_handler_config`.";
    "watches.args" "list of strings" "none"
        : "The command to run and its arguments, without a shell. It gets the new data as JSON on \
           its standard input, and the index in `CONSUL_INDEX`.";
    "watches.handler" "string" "none"
        : "A command line to run in a shell. It is used only if `watches.args` is not set.";
    "watches.timeout" "duration" "`\"5m\"`"
        : "How long the command may run before the agent stops it.";
    "watches.http_handler_config" "block" ""
        : "The request that a watch with `handler_type = \"http\"` sends. Its body is the new data \
           as JSON.";
    "watches.http_handler_config.path" "string" "required"
        : "The full URL to call, beginning with `http://` or `https://`.";
    "watches.http_handler_config.method" "string" "`\"POST\"`" : "The method of the request.";
    "watches.http_handler_config.header" "map of lists of strings" "none"
        : "Additional headers of the request, for example to pass a credential.";
    "watches.http_handler_config.timeout" "duration" "`\"10s\"`"
        : "How long the request and its response may take.";
    "watches.http_handler_config.tls_skip_verify" "boolean" "`false`"
        : "Accepts any certificate from the server at that URL.";
};

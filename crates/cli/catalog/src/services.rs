//! `services`: registers and deregisters services with the agent, from definition files or flags.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, failed};
use tribune_client::api::agent::CheckDefinition;
use tribune_client::api::duration::GoDuration;
use tribune_client::api::service::{ServiceAddress, ServiceDefinition};
use tribune_client::raw;
use tribune_config::{AgentArgs, Machine, services};

pub const COMMAND: Command = Command {
    name: "services",
    synopsis: "Registers and deregisters services",
    help: "
Registers and deregisters services with the agent on this machine. Define the
services in files, or describe a single service with flags.

    $ {program} services register web.hcl
    $ {program} services register -name=web -port=8080
    $ {program} services deregister -id=web
",
    ..Command::PARENT
};

/// A service definition as JSON, with the field names of the HTTP API.
struct Definition(Value);

impl Definition {
    fn of(service: &ServiceDefinition) -> Result<Definition, Failure> {
        let json = serde_json::to_value(service).map_err(failed("Cannot encode the service"))?;
        Ok(Definition(json))
    }

    fn name(&self) -> &str {
        self.text("Name")
    }

    /// The id under which the agent stores the service. It defaults to the service's name.
    fn id(&self) -> &str {
        match self.text("ID") {
            "" => self.name(),
            id => id,
        }
    }

    fn text(&self, key: &str) -> &str {
        self.0.get(key).and_then(Value::as_str).unwrap_or_default()
    }
}

/// Returns the services that the command line defines, either by flags or by naming files.
/// Error messages name the `action`, such as "registration", and the `alternative` to files.
///
/// Source: Consul's responses, as recorded in transcripts/cli/services.txt.
fn given_services(
    flags: &Parsed,
    from_flags: Option<ServiceDefinition>,
    action: &str,
    alternative: &str,
) -> Result<Vec<Definition>, Failure> {
    let paths = &flags.words;
    let Some(service) = from_flags else {
        if paths.is_empty() {
            let text = format!("Service {action} requires at least one argument or {alternative}.");
            return Err(Failure::text(text));
        }
        return read(paths);
    };
    if paths.is_empty() {
        return Ok(vec![Definition::of(&service)?]);
    }

    // There are both flags and positional arguments, which is an error.
    if let Some(word) = paths.iter().find(|word| !may_be_definition(word)) {
        return Err(Failure::text(format!(
            "{word:?} is neither a definition file nor the value of a flag. Write -flag=value for \
             each value, and quote a value with spaces"
        )));
    }
    let text = format!("Service {action} requires arguments or -id, not both.");
    Err(Failure::text(text))
}

/// True if a word was probably meant as a file or a directory of service definitions.
fn may_be_definition(word: &str) -> bool {
    let path = Path::new(word);
    path.exists()
        || path
            .extension()
            .is_some_and(|extension| extension == "hcl" || extension == "json")
}

/// Reads all service definitions from the files at `paths`, in order.
///
/// The files have the format of the agent's configuration: HCL or JSON, with one or more services.
/// Any other settings in them have no effect.
fn read(paths: &[String]) -> Result<Vec<Definition>, Failure> {
    let args = AgentArgs {
        config_paths: paths.to_vec(),
        ..AgentArgs::default()
    };
    let found = services(&args, &Machine).map_err(|errors| {
        Failure::multiline(format!("Error: {}", errors.to_string().trim_end()))
    })?;
    Ok(found.into_iter().map(Definition).collect())
}

/// `services deregister`: removes the services that files define, or one service by its id.
pub const DEREGISTER: Command = Command {
    name: "services deregister",
    synopsis: "Deregisters services from the agent",
    arguments: "[options] [FILE...]",
    help: "
Deregisters services from the agent on this machine. Name the files that
define the services, or give the id of a single service with -id.

    $ {program} services deregister web.hcl
    $ {program} services deregister -id=web
",
    flags: &[Flag::text("id", "The id of the service.")],
    run: Run::Flags(deregister),
    ..Command::FOR_AGENT
};

/// Deregisters the service that `-id` names, or the services that the given files define. The
/// messages follow Consul's.
///
/// Source: Consul's responses, as recorded in transcripts/cli/services.txt.
fn deregister(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let id = flags.given("id");
    // With `-id`, the service's name is not known, so the messages show the id instead.
    let from_flags = id.map(|id| ServiceDefinition {
        id: id.to_owned(),
        name: id.to_owned(),
        ..ServiceDefinition::default()
    });
    let services = given_services(flags, from_flags, "deregistration", "-id")?;
    let client = console.client(flags)?;
    for service in &services {
        let name = service.name();
        let failure = format!("Error deregistering service {name:?}");
        console.wait(client.agent().deregister_service(service.id()), &failure)?;
        console.line(&format!("Deregistered service: {name}"));
    }
    Ok(())
}

/// `services register`: registers the services that files define, or one service given by flags.
pub const REGISTER: Command = Command {
    name: "services register",
    synopsis: "Registers services with the agent",
    arguments: "[options] [FILE...]",
    help: "
Registers services with the agent on this machine. Describe a single service
with flags, or name files that define services. The agent keeps a service
until you deregister it. Registering it again replaces its definition.

    $ {program} services register -name=web -port=8080 \\
        -check-http=http://localhost:8080/health
    $ {program} services register web.hcl api.json

Add a health check with one of -check-http, -check-tcp and -check-ttl. The
service then appears in DNS once the check passes. Without a check, it counts
as healthy for as long as its node does. For several checks, or for other
kinds of check, use a file.
",
    flags: &[
        Flag::text(
            "address",
            "The address at which clients reach the service. Defaults to the node's address.",
        ),
        Flag::text(
            "check-http",
            "Check the service by requesting this URL. The check passes if the response has a \
             2xx status.",
        ),
        Flag::text(
            "check-interval",
            "How often the HTTP or TCP check runs. Defaults to 10s.",
        ),
        Flag::text(
            "check-tcp",
            "Check the service by connecting to this address, such as localhost:5432.",
        ),
        Flag::text(
            "check-timeout",
            "How long the HTTP or TCP check waits for the service. Defaults to 10s.",
        ),
        Flag::text(
            "check-ttl",
            "Expect the service to report its own health at least this often, such as 30s. It \
             reports with PUT /v1/agent/check/pass/service:ID.",
        ),
        Flag::text(
            "id",
            "The id of the service on this agent. Defaults to its name.",
        ),
        Flag::text(
            "kind",
            "The kind of the service in the mesh. By default, it is an ordinary service.",
        ),
        Flag::map(
            "meta",
            "Metadata to attach to the service. May be repeated.",
        ),
        Flag::text(
            "name",
            "The name of the service. Required unless you name files.",
        ),
        Flag::port(
            "port",
            "The port on which the service listens. By default, the service has no port.",
        ),
        Flag::list("tag", "A tag to attach to the service. May be repeated."),
        Flag::map(
            "tagged-address",
            "An additional named address, such as wan=203.0.113.5:80. May be repeated.",
        ),
    ],
    run: Run::Flags(register),
    ..Command::FOR_AGENT
};

/// Runs `services register`, which registers the services from definition files or flags with the
/// agent.
///
/// Source: Consul's output, as recorded in transcripts/cli/services.txt.
fn register(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let has_service_flags = REGISTER
        .flags
        .iter()
        .any(|flag| flags.text(flag.name).is_some());
    let from_flags = if has_service_flags {
        Some(definition(flags)?)
    } else {
        None
    };
    let services = given_services(flags, from_flags, "registration", "flags")?;
    if services.is_empty() {
        warn_of_no_service(console, &flags.words);
    }
    let client = console.client(flags)?;
    for service in &services {
        let name = service.name();
        // The JSON is sent as it is, because decoding it into one of our types could drop fields.
        let request = raw::put(&client, "/v1/agent/service/register", service.0.to_string());
        let warning = console.wait(request, &format!("Error registering service {name:?}"))?;
        console.line(&format!("Registered service: {name}"));
        if let Some(warning) = warning {
            console.notice(&format!("Warning: {warning}"));
        }
    }
    Ok(())
}

/// Explains why files without a service have no effect. This is not an error, because Consul
/// accepts such files and scripts may rely on that.
fn warn_of_no_service(console: &mut Console, paths: &[String]) {
    let quoted: Vec<String> = paths.iter().map(|path| format!("{path:?}")).collect();
    console.notice_lines(&format!(
        "Warning: nothing was registered, because no service is defined in {}.\n\
         This command reads only `service` and `services` blocks. To check a service, put the\n\
         `check` block inside its `service` block. To check the node, put the file into the\n\
         agent's configuration directory and run `tribune reload`.",
        quoted.join(", ")
    ));
}

/// Builds a service definition from the flags of `services register`.
fn definition(flags: &Parsed) -> Result<ServiceDefinition, Failure> {
    let port = flags.uint("port").unwrap_or(0);
    let tags = flags.list("tag");
    let meta: BTreeMap<String, String> = flags
        .map("meta")
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    let mut addresses = BTreeMap::new();
    for (name, address) in flags.map("tagged-address") {
        let address = tagged_address(address)
            .map_err(|error| Failure::text(format!("Invalid Tagged Address: {error}")))?;
        addresses.insert(name.to_owned(), address);
    }
    Ok(ServiceDefinition {
        id: flags.text_or("id", "").to_owned(),
        name: flags.text_or("name", "").to_owned(),
        address: flags.text_or("address", "").to_owned(),
        kind: flags.text_or("kind", "").to_owned(),
        port: i64::try_from(port).map_err(failed("Invalid -port"))?,
        tags: (!tags.is_empty()).then(|| tags.to_vec()),
        meta: (!meta.is_empty()).then_some(meta),
        tagged_addresses: (!addresses.is_empty()).then_some(addresses),
        check: check(flags)?,
        ..ServiceDefinition::default()
    })
}

/// How often an HTTP or TCP check runs without `-check-interval`. The API has no default.
const CHECK_INTERVAL_DEFAULT: Duration = Duration::from_secs(10);

/// Builds the health check that the `-check-*` flags describe, if they describe one.
fn check(flags: &Parsed) -> Result<Option<CheckDefinition>, Failure> {
    let http = flags.text("check-http");
    let tcp = flags.text("check-tcp");
    let ttl = positive_duration(flags, "check-ttl")?;
    let interval = positive_duration(flags, "check-interval")?;
    let timeout = positive_duration(flags, "check-timeout")?;

    let has_timing = interval.is_some() || timeout.is_some();
    if has_timing && http.is_none() && tcp.is_none() {
        return Err(Failure::text(
            "-check-interval and -check-timeout need -check-http or -check-tcp",
        ));
    }
    let periodic = CheckDefinition {
        interval: interval.unwrap_or(CHECK_INTERVAL_DEFAULT.into()),
        // A timeout of zero is left out of the request, so that the agent uses its default.
        timeout: timeout.unwrap_or_default(),
        ..CheckDefinition::default()
    };
    let check = match (http, tcp, ttl) {
        (None, None, None) => return Ok(None),
        (Some(url), None, None) => CheckDefinition {
            http: check_url(url)?.to_owned(),
            ..periodic
        },
        (None, Some(address), None) => {
            tagged_address(address).map_err(failed("Invalid -check-tcp"))?;
            CheckDefinition {
                tcp: address.to_owned(),
                ..periodic
            }
        }
        (None, None, Some(ttl)) => CheckDefinition {
            ttl,
            ..CheckDefinition::default()
        },
        _ => {
            return Err(Failure::text(
                "Only one of -check-http, -check-tcp and -check-ttl may be given. For several \
                 checks, define the service in a file",
            ));
        }
    };
    Ok(Some(check))
}

/// Returns the value of a flag that must be a duration above zero.
fn positive_duration(flags: &Parsed, name: &str) -> Result<Option<GoDuration>, Failure> {
    let duration = flags.duration(name)?;
    if duration == Some(Duration::ZERO) {
        return Err(Failure::text(format!("-{name} must be greater than zero")));
    }
    Ok(duration.map(GoDuration::from))
}

/// Refuses a URL without a scheme, with which a check could never pass.
fn check_url(url: &str) -> Result<&str, Failure> {
    if url.starts_with("http://") || url.starts_with("https://") {
        return Ok(url);
    }
    Err(Failure::text(format!(
        "Invalid -check-http: {url:?} does not start with http:// or https://"
    )))
}

/// Why a tagged address is invalid. The first two messages match those of Go's address parser.
#[derive(Debug, thiserror::Error)]
enum AddressError {
    #[error("address {0}: too many colons in address")]
    Colons(String),
    #[error("address {0}: missing port in address")]
    NoPort(String),
    #[error("port {0:?} is not a number up to 65535")]
    Port(String),
}

/// Parses `host:port` or `[host]:port` into a tagged address.
fn tagged_address(text: &str) -> Result<ServiceAddress, AddressError> {
    let bracketed_host = text.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let (host, port) = match bracketed_host {
        Some((host, after)) => (host, after.strip_prefix(':')),
        None => match text.split_once(':') {
            Some((_, port)) if port.contains(':') => {
                return Err(AddressError::Colons(text.to_owned()));
            }
            Some((host, port)) => (host, Some(port)),
            None => (text, None),
        },
    };
    let port = port.ok_or_else(|| AddressError::NoPort(text.to_owned()))?;
    let number = port.parse::<u16>();
    let number = number.map_err(|_| AddressError::Port(port.to_owned()))?;
    Ok(ServiceAddress {
        address: host.to_owned(),
        port: number.into(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_cli_base::flags;

    use super::*;

    /// Returns the JSON that `services register` sends for these flags.
    fn request_body(words: &str) -> Value {
        let words: Vec<String> = words.split_whitespace().map(str::to_string).collect();
        let parsed = flags::parse(&REGISTER.all_flags(), &words).unwrap();
        Definition::of(&definition(&parsed).unwrap()).unwrap().0
    }

    #[test]
    fn files_of_both_languages_define_services() {
        let folder = std::env::temp_dir().join(format!("tribune-defs-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let write = |name: &str, text: &str| {
            let path = folder.join(name);
            std::fs::write(&path, text).unwrap();
            path.display().to_string()
        };
        let hcl = write(
            "a.hcl",
            "service { name = \"web\" id = \"web1\" port = 80 }",
        );
        let json = write(
            "b.json",
            r#"{"services":[{"name":"one"},{"name":"two","port":2}]}"#,
        );
        let none = write("c.json", r#"{"datacenter":"dc1"}"#);
        let found = read(&[hcl, json, none]).unwrap();
        let found: Vec<_> = found
            .iter()
            .map(|service| (service.name(), service.id()))
            .collect();
        assert_eq!(found, [("web", "web1"), ("one", "one"), ("two", "two")]);
        let bad = write("bad.json", r#"{"service":{"nope":1}}"#);
        let refused = read(&[bad]).err().unwrap().text.unwrap();
        assert!(
            refused.contains("invalid config key service.nope"),
            "{refused}"
        );
        let missing = read(&["nosuch.hcl".to_string()])
            .err()
            .unwrap()
            .text
            .unwrap();
        let expected = "Error: config: Open failed on nosuch.hcl. \
                        open nosuch.hcl: no such file or directory";
        assert_eq!(missing, expected);
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn flags_are_converted_to_a_definition() {
        let words = "-name=web -port=8 -tag=x -tag=y -address=127.0.0.9 -meta k=v \
                     -tagged-address wan=1.2.3.4:80 -tagged-address=lan=[::1]:81";
        let expected = json!({"Name": "web", "Address": "127.0.0.9", "Port": 8,
            "Tags": ["x", "y"], "Meta": {"k": "v"}, "TaggedAddresses": {
                "wan": {"Address": "1.2.3.4", "Port": 80}, "lan": {"Address": "::1", "Port": 81}}});
        assert_eq!(request_body(words), expected);
    }

    #[test]
    fn a_check_contains_only_the_fields_of_its_kind() {
        for (flags, check) in [
            (
                "-check-http=http://localhost/health",
                json!({ "HTTP": "http://localhost/health", "Interval": "10s" }),
            ),
            (
                "-check-tcp=localhost:5432 -check-interval=90s -check-timeout=500ms",
                json!({ "TCP": "localhost:5432", "Interval": "1m30s", "Timeout": "500ms" }),
            ),
            ("-check-ttl=30s", json!({ "TTL": "30s" })),
        ] {
            let expected = json!({ "Name": "web", "Check": check });
            assert_eq!(request_body(&format!("-name=web {flags}")), expected);
        }
    }

    #[test]
    fn a_tagged_address_has_a_port() {
        let refused = |text: &str| tagged_address(text).unwrap_err().to_string();
        assert_eq!(
            refused("1.2.3.4"),
            "address 1.2.3.4: missing port in address"
        );
        assert_eq!(refused("::1"), "address ::1: too many colons in address");
        assert_eq!(
            refused("a:99999"),
            "port \"99999\" is not a number up to 65535"
        );
        assert_eq!(
            refused("[::1]80"),
            "address [::1]80: missing port in address"
        );
    }
}

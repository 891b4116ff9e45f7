//! Reads OpenTelemetry's environment variables.
//!
//! Source: OpenTelemetry specification 1.40, "Environment Variable Specification" and
//! "OpenTelemetry Protocol Exporter".

use std::path::PathBuf;

use percent_encoding::percent_decode_str;

use super::{Collector, Sampling, TraceSettings};
use crate::SetupError;

const EXPECTED_PAIRS: &str = "a list such as name=value,other=value";
const EXPECTED_SAMPLERS: &str =
    "always_on, always_off or traceidratio, with or without parentbased_";

struct Environment<'a> {
    /// Returns the value of the environment variable with the given name.
    lookup: &'a dyn Fn(&str) -> Option<String>,
}

/// An environment variable that is set and not empty.
struct Variable {
    name: String,
    value: String,
}

/// Reads the trace settings from environment variables. If `collector` is given, it overrides the
/// one in the variables. Otherwise, the result is `None` if the variables configure no collector
/// or turn tracing off.
///
/// # Errors
/// Fails if a variable is invalid, or asks for a protocol other than `http/protobuf`.
pub fn traces_of_environment(
    lookup: &dyn Fn(&str) -> Option<String>,
    collector: Option<Collector>,
) -> Result<Option<TraceSettings>, SetupError> {
    let environment = Environment { lookup };
    let collector = match collector {
        Some(given) => Some(given),
        None => environment.collector()?,
    };
    let Some(mut collector) = collector else {
        return Ok(None);
    };
    environment.set_headers(&mut collector)?;
    collector.tls.ca_file = environment.exporter_file("CERTIFICATE");
    collector.tls.cert_file = environment.exporter_file("CLIENT_CERTIFICATE");
    collector.tls.key_file = environment.exporter_file("CLIENT_KEY");

    let mut resource = match environment.variable("OTEL_RESOURCE_ATTRIBUTES") {
        Some(attributes) => attributes.pairs()?,
        None => Vec::new(),
    };
    // `service.name` is taken out of the attributes. `OTEL_SERVICE_NAME` has precedence over it.
    let name_attribute = resource
        .extract_if(.., |(key, _)| key == "service.name")
        .last();
    let service_name = match environment.variable("OTEL_SERVICE_NAME") {
        Some(variable) => Some(variable.value),
        None => name_attribute.map(|(_, name)| name),
    };
    let sampling = environment.sampling()?;
    Ok(Some(TraceSettings {
        collector,
        sampling,
        service_name,
        resource,
    }))
}

impl Environment<'_> {
    /// Reads an environment variable. A variable with an empty value counts as missing.
    fn variable(&self, name: &str) -> Option<Variable> {
        let value = (self.lookup)(name)?.trim().to_owned();
        if value.is_empty() {
            return None;
        }
        Some(Variable {
            name: name.to_owned(),
            value,
        })
    }

    /// Reads a setting of the OTLP exporter, preferring the variable that is specific to traces.
    fn exporter_variable(&self, name: &str) -> Option<Variable> {
        self.variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
            .or_else(|| self.variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
    }

    /// Reads a setting of the OTLP exporter that names a file.
    fn exporter_file(&self, name: &str) -> Option<PathBuf> {
        self.exporter_variable(name)
            .map(|file| PathBuf::from(file.value))
    }

    /// Adds the configured HTTP headers to `collector`.
    fn set_headers(&self, collector: &mut Collector) -> Result<(), SetupError> {
        let Some(headers) = self.exporter_variable("HEADERS") else {
            return Ok(());
        };
        for (name, value) in headers.pairs()? {
            // If the variable uses a wrong separator, a secret value can end up in a header's name.
            // The error message therefore does not quote the name.
            collector
                .set_header(&name, &value)
                .map_err(|_| headers.invalid(EXPECTED_PAIRS))?;
        }
        Ok(())
    }

    /// True if the environment disables OpenTelemetry, or lists trace exporters without OTLP, which
    /// is the only exporter that Tribune has.
    fn turns_tracing_off(&self) -> bool {
        self.variable("OTEL_SDK_DISABLED")
            .is_some_and(|flag| flag.has("true"))
            || self
                .variable("OTEL_TRACES_EXPORTER")
                .is_some_and(|names| !names.has("otlp"))
    }

    fn collector(&self) -> Result<Option<Collector>, SetupError> {
        if self.turns_tracing_off() {
            return Ok(None);
        }
        let Some(endpoint) = self.exporter_variable("ENDPOINT") else {
            return Ok(None);
        };
        if let Some(protocol) = self.exporter_variable("PROTOCOL")
            && !protocol.has("http/protobuf")
        {
            return Err(protocol.invalid("http/protobuf"));
        }
        // The variable for traces is a complete URL, while the general one is a base URL.
        let collector = if endpoint.name.contains("TRACES") {
            Collector::at_exactly(&endpoint.value)
        } else {
            Collector::at(&endpoint.value)
        };
        collector
            .map(Some)
            .map_err(|_| endpoint.invalid("a URL such as http://127.0.0.1:4318"))
    }

    fn sampling(&self) -> Result<Sampling, SetupError> {
        let Some(sampler) = self.variable("OTEL_TRACES_SAMPLER") else {
            return Ok(Sampling {
                ratio: 1.0,
                follows_parent: true,
            });
        };
        let name = sampler.value.to_ascii_lowercase();
        let (root_sampler, follows_parent) = match name.strip_prefix("parentbased_") {
            Some(root_sampler) => (root_sampler, true),
            None => (name.as_str(), false),
        };
        let argument = self.variable("OTEL_TRACES_SAMPLER_ARG");
        let ratio = match (root_sampler, argument) {
            ("always_on", _) | ("traceidratio", None) => 1.0,
            ("always_off", _) => 0.0,
            ("traceidratio", Some(ratio)) => Sampling::parse_ratio(&ratio.value)
                .ok_or_else(|| ratio.invalid("a number from 0 to 1"))?,
            _ => return Err(sampler.invalid(EXPECTED_SAMPLERS)),
        };
        Ok(Sampling {
            ratio,
            follows_parent,
        })
    }
}

impl Variable {
    /// True if the value, read as a comma-separated list, contains `word` in any case.
    fn has(&self, word: &str) -> bool {
        self.value
            .split(',')
            .any(|item| item.trim().eq_ignore_ascii_case(word))
    }

    /// Parses the value as a comma-separated list of percent-encoded `key=value` pairs.
    fn pairs(&self) -> Result<Vec<(String, String)>, SetupError> {
        let mut pairs = Vec::new();
        for item in self.value.split(',') {
            if item.trim().is_empty() {
                continue;
            }
            let (key, value) = item
                .split_once('=')
                .ok_or_else(|| self.invalid(EXPECTED_PAIRS))?;
            pairs.push((percent_decode(key), percent_decode(value)));
        }
        Ok(pairs)
    }

    fn invalid(&self, expected: &'static str) -> SetupError {
        SetupError::Variable {
            name: self.name.clone(),
            expected,
        }
    }
}

fn percent_decode(text: &str) -> String {
    percent_decode_str(text.trim())
        .decode_utf8_lossy()
        .into_owned()
}

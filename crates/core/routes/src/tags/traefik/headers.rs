//! Reads Traefik's middleware `headers`, which sets custom headers and common security headers.
//!
//! Source: Traefik 2.11 and 3.7, "Headers".

use super::options::Options;
use super::response_steps;
use crate::model::{
    Effect, HeaderAction, HeaderEdit, Problem, Redirect, RedirectStatus, RedirectTarget, Step,
};
use crate::tags::reader::{Reader, invalid};

/// Converts the options of the middleware `name` into the steps that a route applies.
pub(super) fn read(
    reader: &Reader<'_>,
    name: &str,
    options: &mut Options<'_>,
) -> Result<Vec<Step>, Problem> {
    options.refuse(&["allowedhosts"])?;
    options.skip(reader, name, &UNSUPPORTED);
    // Traefik 3 ignores these options. `trusted_proxies` decides who may say that a client has
    // used TLS.
    options.ignore(&[
        "sslforcehost",
        "sslhost",
        "sslproxyheaders",
        "hostsproxyheaders",
    ]);

    let mut steps = Vec::new();
    if let Some(redirect) = https_redirect(options)? {
        steps.push(redirect);
        let difference = "it redirects as in Traefik 2, while Traefik 3 ignores it".to_owned();
        let problem = Problem::Differs {
            option: options.name("sslredirect"),
            difference,
        };
        reader.warn(name, problem, Effect::Served);
    }
    match response_steps::cors(reader, options) {
        Ok(step) => steps.extend(step),
        // Browsers allow less, not more, when CORS headers are missing.
        Err(problem) => {
            options.ignore(&["accesscontrolmaxage", "addvaryheader"]);
            reader.warn(name, problem, Effect::Served);
        }
    }

    let request_edits = custom_headers(options.take_below("customrequestheaders"))?;
    let mut response_edits = Vec::new();
    if let Some(edit) = strict_transport(options)? {
        response_edits.push(edit);
    }
    for (key, header, value) in SWITCHES {
        if options.flag(key)? {
            response_edits.push(header_edit(
                &options.name(key),
                HeaderAction::Set,
                header,
                value,
            )?);
        }
    }
    for (key, header) in VALUES {
        if let Some(value) = options.text(key)? {
            response_edits.push(header_edit(
                &options.name(key),
                HeaderAction::Set,
                header,
                value,
            )?);
        }
    }
    response_edits.extend(custom_headers(options.take_below("customresponseheaders"))?);

    if !request_edits.is_empty() {
        steps.push(Step::RequestHeaders(request_edits));
    }
    if !response_edits.is_empty() {
        steps.push(Step::ResponseHeaders(response_edits));
    }
    Ok(steps)
}

/// Reads a set of custom headers. A header with an empty value is removed instead of set.
fn custom_headers(mut options: Options<'_>) -> Result<Vec<HeaderEdit>, Problem> {
    let mut edits = Vec::new();
    for (header, value) in options.pairs()? {
        let action = if value.is_empty() {
            HeaderAction::Remove
        } else {
            HeaderAction::Set
        };
        edits.push(header_edit(&options.name(header), action, header, value)?);
    }
    Ok(edits)
}

fn https_redirect(options: &mut Options<'_>) -> Result<Option<Step>, Problem> {
    let is_permanent = options.flag("sslredirect")?;
    let is_temporary = options.flag("ssltemporaryredirect")?;
    let status = if is_temporary {
        RedirectStatus::Temporary
    } else if is_permanent {
        RedirectStatus::Permanent
    } else {
        return Ok(None);
    };
    Ok(Some(Step::Redirect(Redirect {
        target: RedirectTarget::Https { port: 443 },
        status,
    })))
}

/// Builds the header `Strict-Transport-Security`, unless `stsseconds` is missing or 0. The other
/// options for it are read in any case, so that they are not reported as unknown.
fn strict_transport(options: &mut Options<'_>) -> Result<Option<HeaderEdit>, Problem> {
    let seconds = options
        .number::<u64>("stsseconds")?
        .filter(|seconds| *seconds > 0);
    let subdomains = if options.flag("stsincludesubdomains")? {
        "; includeSubDomains"
    } else {
        ""
    };
    let preload = if options.flag("stspreload")? {
        "; preload"
    } else {
        ""
    };
    let is_forced = options.flag("forcestsheader")?;
    let action = if is_forced {
        HeaderAction::Set
    } else {
        HeaderAction::SetOverTls
    };

    let Some(seconds) = seconds else {
        return Ok(None);
    };
    let value = format!("max-age={seconds}{subdomains}{preload}");
    Ok(HeaderEdit::new(action, "strict-transport-security", &value))
}

/// Builds a change of the header `name`. `option` is the tag to blame if the change is invalid.
fn header_edit(
    option: &str,
    action: HeaderAction,
    name: &str,
    value: &str,
) -> Result<HeaderEdit, Problem> {
    let reason = "this header cannot be changed, or its value has a control character";
    HeaderEdit::new(action, name, value.trim()).ok_or_else(|| invalid(option, reason))
}

/// Boolean options that set a response header to a fixed value, as `(option, header, value)`.
const SWITCHES: [(&str, &str, &str); 3] = [
    ("browserxssfilter", "x-xss-protection", "1; mode=block"),
    ("contenttypenosniff", "x-content-type-options", "nosniff"),
    ("framedeny", "x-frame-options", "DENY"),
];

/// Options whose value becomes a response header, as `(option, header)`. These are applied after
/// `SWITCHES`, and so override a header that both set.
const VALUES: [(&str, &str); 8] = [
    ("contentsecuritypolicy", "content-security-policy"),
    (
        "contentsecuritypolicyreportonly",
        "content-security-policy-report-only",
    ),
    ("custombrowserxssvalue", "x-xss-protection"),
    ("customframeoptionsvalue", "x-frame-options"),
    ("featurepolicy", "feature-policy"),
    ("permissionspolicy", "permissions-policy"),
    ("publickey", "public-key-pins"),
    ("referrerpolicy", "referrer-policy"),
];

/// Options that are ignored with a warning. The first one was removed from Traefik 2.5.
const UNSUPPORTED: [&str; 2] = ["accesscontrolalloworigin", "isdevelopment"];

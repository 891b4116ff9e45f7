//! Traefik's middleware `headers`: custom headers, and the usual ones for security.
//!
//! Source: Traefik 2.11 and 3.7, "Headers".

use super::options::Options;
use crate::model::{
    Effect, HeaderAction, HeaderEdit, Problem, Redirect, RedirectStatus, RedirectTarget, Step,
};
use crate::tags::reader::{Reader, invalid};

pub(super) fn read(
    reader: &Reader<'_>,
    name: &str,
    options: &mut Options<'_>,
) -> Result<Vec<Step>, Problem> {
    options.refuse(&["allowedhosts", "sslforcehost", "sslhost"])?;
    options.skip(reader, name, &UNSUPPORTED);
    let mut steps = Vec::from_iter(https_redirect(options)?);
    if !steps.is_empty() {
        let difference = "it redirects as in Traefik 2, while Traefik 3 ignores it".to_owned();
        let problem = Problem::Differs {
            option: options.name("sslredirect"),
            difference,
        };
        reader.warn(name, problem, Effect::Served);
    }
    let request = custom(options.take_below("customrequestheaders"))?;
    let mut response = Vec::from_iter(strict_transport(options)?);
    for (key, header, value) in SWITCHES {
        if options.flag(key)? {
            response.push(edit(&options.name(key), HeaderAction::Set, header, value)?);
        }
    }
    for (key, header) in VALUES {
        if let Some(value) = options.text(key)? {
            response.push(edit(&options.name(key), HeaderAction::Set, header, value)?);
        }
    }
    response.extend(custom(options.take_below("customresponseheaders"))?);
    steps.extend((!request.is_empty()).then_some(Step::RequestHeaders(request)));
    steps.extend((!response.is_empty()).then_some(Step::ResponseHeaders(response)));
    Ok(steps)
}

/// An empty value removes its header.
fn custom(mut options: Options<'_>) -> Result<Vec<HeaderEdit>, Problem> {
    let pairs = options.pairs()?;
    let each = |(header, value): (&str, &str)| {
        let action = if value.is_empty() {
            HeaderAction::Remove
        } else {
            HeaderAction::Set
        };
        edit(&options.name(header), action, header, value)
    };
    pairs.into_iter().map(each).collect()
}

fn https_redirect(options: &mut Options<'_>) -> Result<Option<Step>, Problem> {
    let status = match (
        options.flag("sslredirect")?,
        options.flag("ssltemporaryredirect")?,
    ) {
        (false, false) => return Ok(None),
        (_, true) => RedirectStatus::Temporary,
        (true, false) => RedirectStatus::Permanent,
    };
    Ok(Some(Step::Redirect(Redirect {
        target: RedirectTarget::Https { port: 443 },
        status,
    })))
}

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
    Ok(seconds.and_then(|seconds| {
        let value = format!("max-age={seconds}{subdomains}{preload}");
        HeaderEdit::new(action, "strict-transport-security", &value)
    }))
}

fn edit(
    option: &str,
    action: HeaderAction,
    name: &str,
    value: &str,
) -> Result<HeaderEdit, Problem> {
    let reason = "this header cannot be changed, or its value has a control character";
    HeaderEdit::new(action, name, value.trim()).ok_or_else(|| invalid(option, reason))
}

/// The option, its header, and the value.
const SWITCHES: [(&str, &str, &str); 3] = [
    ("browserxssfilter", "x-xss-protection", "1; mode=block"),
    ("contenttypenosniff", "x-content-type-options", "nosniff"),
    ("framedeny", "x-frame-options", "DENY"),
];

/// The option and its header. These come after the switches, and override them.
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

/// Without the headers of CORS, browsers allow less, not more.
const UNSUPPORTED: [&str; 12] = [
    "accesscontrolallowcredentials",
    "accesscontrolallowheaders",
    "accesscontrolallowmethods",
    "accesscontrolalloworigin",
    "accesscontrolalloworiginlist",
    "accesscontrolalloworiginlistregex",
    "accesscontrolexposeheaders",
    "accesscontrolmaxage",
    "addvaryheader",
    "hostsproxyheaders",
    "isdevelopment",
    "sslproxyheaders",
];

//! Reads the Traefik middlewares that shape a response: `compress`, `errors`, and the CORS options
//! of `headers`. None of them restricts access, so a route still serves if one cannot be read.
//!
//! Source: Traefik 3.7, the pages of these middlewares.

use super::names::name_and_provider;
use super::options::Options;
use crate::model::{
    BackendKey, Compression, Cors, ErrorPages, Part, Problem, StatusRange, Step, media_type,
    parse_status,
};
use crate::tags::reader::{Reader, shortened};

const STATUSES: &str = "statuses or ranges, such as 404,500-599";

/// Returns `None` for `compress=false`.
pub(super) fn compress(mut options: Options<'_>) -> Result<Option<Part>, Problem> {
    let is_turned_off = options.optional_flag("")? == Some(false);
    let encodings = options.list("encodings")?;
    if !encodings.is_empty() && !encodings.contains(&"gzip") {
        return Err(options.invalid("encodings", "add gzip, which is the only encoding here"));
    }
    // A client that does not say what it accepts gets the response as it is.
    options.ignore(&["defaultencoding"]);
    let media_types = |list: Vec<&str>| list.into_iter().map(media_type).collect();
    let body_bytes_min = options.number("minresponsebodybytes")?;
    let compression = Compression {
        body_bytes_min: body_bytes_min
            .filter(|bytes| *bytes > 0)
            .unwrap_or(Compression::BODY_BYTES_MIN_DEFAULT),
        included_types: media_types(options.list("includedcontenttypes")?),
        excluded_types: media_types(options.list("excludedcontenttypes")?),
    };
    options.finish()?;
    Ok((!is_turned_off).then_some(Part::Step(Step::Compress(compression))))
}

pub(super) fn errors(mut options: Options<'_>) -> Result<Option<Part>, Problem> {
    let (service, None) = name_and_provider(options.required("service")?) else {
        return Err(options.expected("service", "a service that tags define"));
    };
    let ranges = options.list("status")?.into_iter();
    let statuses: Option<Vec<_>> = ranges.map(StatusRange::parse).collect();
    let statuses = statuses.ok_or_else(|| options.expected("status", STATUSES))?;
    let path = options.text("query")?.unwrap_or("/");
    if !path.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(options.expected("query", "a path without spaces"));
    }

    let mut status_rewrites = Vec::new();
    for (range, status) in options.take_below("statusrewrites").pairs()? {
        let rewrite = StatusRange::parse(range).zip(parse_status(status));
        status_rewrites.push(rewrite.ok_or_else(|| options.expected("statusrewrites", STATUSES))?);
    }
    options.finish()?;
    Ok(Some(Part::ErrorPages(Box::new(ErrorPages {
        statuses,
        backend: BackendKey::of(&shortened(service)),
        path: path.to_owned(),
        status_rewrites,
    }))))
}

/// Takes the CORS options out of a `headers` middleware. Returns `None` if it has none.
pub(super) fn cors(
    reader: &Reader<'_>,
    options: &mut Options<'_>,
) -> Result<Option<Step>, Problem> {
    let mut list = |key| -> Result<Vec<String>, Problem> {
        Ok(options.list(key)?.into_iter().map(String::from).collect())
    };
    let mut cors = Cors {
        origins: list("accesscontrolalloworiginlist")?,
        methods: list("accesscontrolallowmethods")?,
        headers: list("accesscontrolallowheaders")?,
        exposed_headers: list("accesscontrolexposeheaders")?,
        ..Cors::default()
    };
    let regexes = list(ORIGIN_REGEXES)?;
    cors.allows_credentials = options.flag("accesscontrolallowcredentials")?;
    cors.max_age_s = options.number("accesscontrolmaxage")?.unwrap_or(0);
    cors.adds_vary = options.flag("addvaryheader")?;
    for regex in regexes {
        let pattern = reader.pattern(&options.name(ORIGIN_REGEXES), &regex)?;
        cors.origin_patterns.push(pattern);
    }
    Ok((cors != Cors::default()).then(|| Step::Cors(Box::new(cors))))
}

const ORIGIN_REGEXES: &str = "accesscontrolalloworiginlistregex";

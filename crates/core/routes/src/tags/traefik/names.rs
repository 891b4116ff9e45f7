//! The names of Traefik's routers, services and middlewares. HTTP and TCP have separate namespaces.

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    Tcp,
}

impl Protocol {
    /// Returns the key under which `Declarations` stores a middleware or service of this protocol.
    pub fn qualified(self, name: &str) -> String {
        match self {
            Protocol::Http => name.to_owned(),
            Protocol::Tcp => format!("tcp:{name}"),
        }
    }
}

/// Joins the alphanumeric words of a name with hyphens, so that `my_app.v2` becomes `my-app-v2`.
pub(super) fn normalized(name: &str) -> String {
    let words = name.split(|letter: char| !letter.is_alphanumeric());
    words
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join("-")
}

/// Splits a reference of the form `name@provider`. The provider is `None` if the reference is to a
/// name that tags define, which is the case without a provider or with `@consulcatalog`.
pub(super) fn name_and_provider(reference: &str) -> (&str, Option<&str>) {
    match reference.split_once('@') {
        Some((name, provider)) if provider != "consulcatalog" => (name, Some(provider)),
        Some((name, _)) => (name, None),
        None => (reference, None),
    }
}

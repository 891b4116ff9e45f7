//! The names of Traefik's routers, services and middlewares. HTTP and TCP each have their own.

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    Tcp,
}

impl Protocol {
    /// The key of a middleware or a service in [`Declarations`].
    pub fn qualified(self, name: &str) -> String {
        match self {
            Protocol::Http => name.to_owned(),
            Protocol::Tcp => format!("tcp:{name}"),
        }
    }
}

/// The words of a name, with a hyphen between them.
pub(super) fn normalized(name: &str) -> String {
    let words = name.split(|letter: char| !letter.is_alphanumeric());
    words
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join("-")
}

/// Splits `name@provider`. The provider is None if tags define the name.
pub(super) fn name_and_provider(reference: &str) -> (&str, Option<&str>) {
    match reference.split_once('@') {
        Some((name, provider)) if provider != "consulcatalog" => (name, Some(provider)),
        Some((name, _)) => (name, None),
        None => (reference, None),
    }
}

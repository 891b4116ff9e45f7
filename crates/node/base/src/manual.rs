//! The pages of the manual to which messages point.
//!
//! A page is shown as a URL if the program was built with the environment variable
//! `TRIBUNE_MANUAL_URL`, and otherwise as its path in the source tree. Messages point to whole
//! pages, because headings change more often than paths do.

use std::fmt;

/// Returns the address at which the manual is published, if the build was given one. The address
/// does not end with a slash.
pub fn site() -> Option<&'static str> {
    parse_site(option_env!("TRIBUNE_MANUAL_URL"))
}

/// An empty value counts as absent, because a workflow passes one for a variable that is not set.
fn parse_site(value: Option<&str>) -> Option<&str> {
    let site = value?.trim_end_matches('/');
    if site.is_empty() { None } else { Some(site) }
}

/// A page of the manual.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Page {
    /// The path below `docs/`, without the extension `.md`.
    stem: &'static str,
}

/// Defines a constant for each page, and the list with which a test checks that all pages exist.
macro_rules! pages {
    ($($name:ident = $stem:literal;)*) => {
        impl Page {
            $(pub const $name: Page = Page { stem: $stem };)*

            #[cfg(test)]
            const ALL: &[Page] = &[$(Page::$name),*];
        }
    };
}

pages! {
    ACCESS_CONTROL = "user/access/README";
    CLUSTER = "user/cluster";
    COMMAND_LINE = "user/platforms/command-line";
    CONFIGURATION = "reference/configuration";
    GETTING_STARTED = "user/getting-started";
    PROBLEMS = "reference/problems";
    PRODUCTION = "user/production";
    REPLICATION_CONFLICTS = "user/datacenters/copies";
}

impl Page {
    /// Returns the page's URL on `site`. Without a site, returns its path in the source tree.
    fn location(self, site: Option<&str>) -> String {
        let stem = self.stem;
        let Some(site) = site else {
            return format!("docs/{stem}.md");
        };
        match stem.strip_suffix("README") {
            Some(directory) => format!("{site}/{directory}index.html"),
            None => format!("{site}/{stem}.html"),
        }
    }
}

impl fmt::Display for Page {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.location(site()))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_page_is_a_url_if_there_is_a_site_and_otherwise_a_path() {
        for (page, site, expected) in [
            (Page::PRODUCTION, None, "docs/user/production.md"),
            (Page::PRODUCTION, Some(""), "docs/user/production.md"),
            (Page::ACCESS_CONTROL, None, "docs/user/access/README.md"),
            (
                Page::PRODUCTION,
                Some("https://example.com/manual"),
                "https://example.com/manual/user/production.html",
            ),
            (
                Page::ACCESS_CONTROL,
                Some("https://example.com/"),
                "https://example.com/user/access/index.html",
            ),
        ] {
            assert_eq!(page.location(parse_site(site)), expected);
        }
    }

    #[test]
    fn every_page_exists() {
        let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        let missing: Vec<String> = Page::ALL
            .iter()
            .map(|page| page.location(None))
            .filter(|path| !repository.join(path).is_file())
            .collect();
        assert!(missing.is_empty(), "missing pages: {missing:?}");
    }
}

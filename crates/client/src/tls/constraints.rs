//! The name constraints that webpki lacks: for URIs, email addresses and directory names.
//!
//! Source: RFC 5280, section 4.2.1.10.

use hyper::Uri;

use super::der::{Element, element, elements, sequence};
use super::fields::Fields;

const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 17];
const PERMITTED: u8 = 0xa0;
const DIRECTORY: u8 = 0xa4;
const EMAIL: u8 = 0x81;
const URI: u8 = 0x86;

/// Returns the constraints that are left for webpki. None if the leaf violates another one.
pub(super) fn apply(constraints: &[u8], leaf: &Fields<'_>) -> Option<Vec<u8>> {
    let mut names = Vec::new();
    for extension in leaf
        .extensions
        .iter()
        .filter(|it| it.id == ALTERNATIVE_NAMES)
    {
        names.extend(sequence(&extension.value)?);
    }
    let subject = Some(leaf.subject()).filter(|it| !it.content.is_empty());
    names.extend(subject.map(|it| Element {
        tag: DIRECTORY,
        content: it.whole,
        ..it
    }));
    let mut left = Vec::new();
    for list in elements(constraints)? {
        let mut bases = Vec::new();
        let mut others = Vec::new();
        for subtree in elements(list.content)? {
            match *sequence(subtree.whole)?.first()? {
                base @ Element {
                    tag: DIRECTORY | EMAIL | URI,
                    ..
                } => bases.push(base),
                _ => others.push(subtree.whole),
            }
        }
        for name in &names {
            let within = bases
                .iter()
                .filter(|it| it.tag == name.tag)
                .map(|base| is_within(name, base.content));
            let within = within.collect::<Option<Vec<bool>>>()?;
            if !within.is_empty() && within.contains(&true) != (list.tag == PERMITTED) {
                return None;
            }
        }
        if !others.is_empty() {
            left.extend(element(list.tag, &others)?);
        }
    }
    Some(left)
}

/// None if they cannot be compared.
fn is_within(name: &Element<'_>, base: &[u8]) -> Option<bool> {
    if name.tag == DIRECTORY {
        return Some(directory(name.content)?.starts_with(&directory(base)?));
    }
    let text = str::from_utf8(name.content).ok()?;
    let base = str::from_utf8(base).ok()?.to_lowercase();
    let host = match name.tag {
        EMAIL if base.contains('@') => return Some(text.to_lowercase() == base),
        EMAIL => text.rsplit_once('@')?.1.to_lowercase(),
        _ => Uri::try_from(text)
            .ok()?
            .host()?
            .trim_end_matches('.')
            .to_lowercase(),
    };
    // As in Go, a host includes its subdomains.
    Some(
        base.is_empty()
            || host == base
            || host.ends_with(&format!(".{}", base.trim_start_matches('.'))),
    )
}

/// The types and values of a name. Case, spacing and the type of a string do not count.
fn directory(name: &[u8]) -> Option<Vec<(&[u8], String)>> {
    let mut all = Vec::new();
    for part in sequence(name)? {
        for attribute in elements(part.content)? {
            let [id, value] = *sequence(attribute.whole)? else {
                return None;
            };
            let text = str::from_utf8(value.content)
                .ok()
                .filter(|it| !it.contains('\0'))?
                .to_lowercase();
            all.push((
                id.content,
                text.split_whitespace().collect::<Vec<_>>().join(" "),
            ));
        }
    }
    Some(all)
}

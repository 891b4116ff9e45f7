//! Checks the name constraints that webpki does not support: those for URIs, email addresses and
//! directory names.
//!
//! A CA's certificate may limit the names for which it can issue. Each limit is a *subtree*: a
//! *base* name, such as `example.com`, and all names below it. The *leaf* is the peer's
//! certificate.
//!
//! Source: RFC 5280, section 4.2.1.10.

use hyper::Uri;

use super::der::{Element, element, elements, sequence};
use super::fields::Fields;

/// The object identifier of the extension `subjectAltName`, 2.5.29.17.
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 17];
/// The DER tag of the list of permitted subtrees.
const PERMITTED: u8 = 0xa0;

// The DER tags of the types of names.
const DIRECTORY: u8 = 0xa4;
const EMAIL: u8 = 0x81;
const URI: u8 = 0x86;

/// Checks `leaf` against a CA's constraints on URIs, email addresses and directory names. Returns
/// the encoding of the remaining constraints, which webpki must check, or `None` if the leaf
/// violates a constraint or either input is malformed.
pub(super) fn apply(constraints: &[u8], leaf: &Fields<'_>) -> Option<Vec<u8>> {
    let names = names_of(leaf)?;
    let mut remaining = Vec::new();
    // A CA has up to two lists of subtrees: the permitted ones and the excluded ones.
    for list in elements(constraints)? {
        let mut bases = Vec::new();
        let mut left_to_webpki = Vec::new();
        for subtree in elements(list.content)? {
            let base = *sequence(subtree.whole)?.first()?;
            if matches!(base.tag, DIRECTORY | EMAIL | URI) {
                bases.push(base);
            } else {
                left_to_webpki.push(subtree.whole);
            }
        }

        let is_permitted_list = list.tag == PERMITTED;
        for name in &names {
            // A list constrains only the types of names for which it has an entry.
            let is_constrained = bases.iter().any(|base| base.tag == name.tag);
            // `name` must be within a list of permitted names, and outside a list of excluded ones.
            // A name that cannot be parsed rejects the certificate too.
            if is_constrained && is_within_any(name, &bases)? != is_permitted_list {
                return None;
            }
        }

        if !left_to_webpki.is_empty() {
            remaining.extend(element(list.tag, &left_to_webpki)?);
        }
    }
    Some(remaining)
}

/// Returns the names that constraints apply to: the certificate's alternative names, and its
/// subject as a directory name unless it is empty.
fn names_of<'a>(leaf: &'a Fields<'_>) -> Option<Vec<Element<'a>>> {
    let mut names = Vec::new();
    for extension in &leaf.extensions {
        if extension.id == ALTERNATIVE_NAMES {
            names.extend(sequence(&extension.value)?);
        }
    }
    let subject = leaf.subject();
    if !subject.content.is_empty() {
        names.push(Element {
            tag: DIRECTORY,
            // Name constraints also apply to the certificate's subject, so add the subject to
            // `names` as a directory name. The content of a directory name is the subject's
            // complete DER encoding, including its tag and length.
            content: subject.whole,
            ..subject
        });
    }
    Some(names)
}

/// Returns whether `name` lies in one of the subtrees of its type, or `None` if the name or any of
/// those subtrees cannot be parsed.
fn is_within_any(name: &Element<'_>, bases: &[Element<'_>]) -> Option<bool> {
    let mut is_match = false;
    for base in bases.iter().filter(|base| base.tag == name.tag) {
        is_match |= is_within(name, base.content)?;
    }
    Some(is_match)
}

/// Returns whether `name` lies in the subtree `base`, or `None` if either cannot be parsed.
fn is_within(name: &Element<'_>, base: &[u8]) -> Option<bool> {
    if name.tag == DIRECTORY {
        return Some(directory(name.content)?.starts_with(&directory(base)?));
    }
    let text = str::from_utf8(name.content).ok()?;
    let base = str::from_utf8(base).ok()?.to_lowercase();
    let host = match name.tag {
        EMAIL if base.contains('@') => return Some(text.to_lowercase() == base),
        EMAIL => {
            let (_mailbox, domain) = text.rsplit_once('@')?;
            domain.to_lowercase()
        }
        _ => Uri::try_from(text)
            .ok()?
            .host()?
            .trim_end_matches('.')
            .to_lowercase(),
    };
    // As in Go, a constraint on a host also covers its subdomains.
    Some(
        base.is_empty()
            || host == base
            || host.ends_with(&format!(".{}", base.trim_start_matches('.'))),
    )
}

/// Parses a directory name into its attribute types and values. The values are normalised, so that
/// case, spacing and the ASN.1 string type do not affect a comparison.
fn directory(name: &[u8]) -> Option<Vec<(&[u8], String)>> {
    let mut attributes = Vec::new();
    for part in sequence(name)? {
        for attribute in elements(part.content)? {
            let [id, value] = *sequence(attribute.whole)? else {
                return None;
            };
            let text = str::from_utf8(value.content).ok()?;
            if text.contains('\0') {
                return None;
            }
            let text = text.to_lowercase();
            let normalised = text.split_whitespace().collect::<Vec<_>>().join(" ");
            attributes.push((id.content, normalised));
        }
    }
    Some(attributes)
}

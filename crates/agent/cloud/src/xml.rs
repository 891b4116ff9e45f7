//! Finds elements in the XML responses of AWS, ignoring XML namespaces.

use roxmltree::{Document, Node};

use crate::error::CallError;

pub(crate) fn parse(text: &str) -> Result<Document<'_>, CallError> {
    // White space must not precede the XML declaration, but some servers send it.
    Document::parse(text.trim_start()).map_err(|_| CallError::NotXml)
}

/// Returns all elements that are reached from `start` by following `path`, which has the name of a
/// child element for each level.
pub(crate) fn elements<'a, 'x>(start: Node<'a, 'x>, path: &[&str]) -> Vec<Node<'a, 'x>> {
    let mut nodes = vec![start];
    for name in path {
        let mut children = Vec::new();
        for node in nodes {
            children.extend(node.children().filter(|child| child.has_tag_name(*name)));
        }
        nodes = children;
    }
    nodes
}

/// Returns the trimmed text of each element that is reached from `start` by following `path`.
pub(crate) fn texts(start: Node<'_, '_>, path: &[&str]) -> Vec<String> {
    let nodes = elements(start, path);
    nodes
        .iter()
        .filter_map(Node::text)
        .map(|text| text.trim().to_owned())
        .collect()
}

/// Escapes a string for use as the text of an element.
pub(crate) fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

/// The text of the first element with this name, at any depth.
pub(crate) fn first_text(document: &Document<'_>, name: &str) -> Option<String> {
    let node = document
        .descendants()
        .find(|node| node.has_tag_name(name))?;
    node.text().map(str::to_owned)
}

//! Searches names and values for a string, in linear time. ASCII letters match case-insensitively.

use std::cell::RefCell;

use memchr::memmem::Finder;

pub(super) struct Search {
    finder: Finder<'static>,
    /// A reusable buffer for the lower-case copy of the text that is being searched.
    lowered: RefCell<Vec<u8>>,
}

impl Search {
    pub fn new(text: &str) -> Search {
        let finder = Finder::new(&text.to_ascii_lowercase()).into_owned();
        Search {
            finder,
            lowered: RefCell::default(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.finder.needle().is_empty()
    }

    /// Returns true if `name` equals the search string, ignoring the case of ASCII letters.
    pub fn is_exact_match(&self, name: &str) -> bool {
        name.as_bytes().eq_ignore_ascii_case(self.finder.needle())
    }

    /// Returns the byte offset of the first match in `text`.
    pub fn find(&self, text: &[u8]) -> Option<usize> {
        let mut lowered = self.lowered.borrow_mut();
        text.clone_into(&mut lowered);
        lowered.make_ascii_lowercase();
        self.finder.find(&lowered)
    }

    /// Returns true if any of the texts contains the search string, or the search string is empty.
    pub fn accepts<'a>(&self, texts: impl IntoIterator<Item = &'a str>) -> bool {
        self.is_empty()
            || texts
                .into_iter()
                .any(|text| self.find(text.as_bytes()).is_some())
    }
}

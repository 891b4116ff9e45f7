//! Finds a text in names and values. ASCII letters match in any case, in linear time.

use std::cell::RefCell;

use memchr::memmem::Finder;

pub(super) struct Search {
    finder: Finder<'static>,
    /// The last searched text, in lower case.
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

    /// True if a name is the whole text.
    pub fn is(&self, name: &str) -> bool {
        name.as_bytes().eq_ignore_ascii_case(self.finder.needle())
    }

    /// The position of the first match.
    pub fn find(&self, text: &[u8]) -> Option<usize> {
        let mut lowered = self.lowered.borrow_mut();
        text.clone_into(&mut lowered);
        lowered.make_ascii_lowercase();
        self.finder.find(&lowered)
    }

    /// True if one of the texts matches, or if nothing is searched.
    pub fn accepts<'a>(&self, texts: impl IntoIterator<Item = &'a str>) -> bool {
        self.is_empty()
            || texts
                .into_iter()
                .any(|text| self.find(text.as_bytes()).is_some())
    }
}

//! Why a configuration file is refused. The caller puts the name of the file before the text.

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FormatError {
    #[error("{message} at line {line}")]
    Syntax { message: String, line: usize },
    #[error("{0}")]
    Json(String),
    #[error("\\u needs four hexadecimal digits at line {line}")]
    UnicodeEscape { line: usize },
    #[error("it is UTF-16: save it as UTF-8")]
    Utf16,
    #[error("byte {byte} is not UTF-8")]
    NotUtf8 { byte: usize },
    #[error("it has several documents, which cannot be spread")]
    SeveralDocuments,
    #[error("it is nested deeper than {0}")]
    TooDeep(usize),
    #[error("it has more values than one push allows")]
    TooManyValues,
    #[error("its anchors have more values than one push allows")]
    AnchorsTooLarge,
    #[error("an alias refers to itself")]
    RecursiveAlias,
    #[error("a list or a map is used as a name")]
    ComplexName,
    #[error("the name {0:?} appears twice")]
    RepeatedName(String),
    #[error("the key {0:?} appears twice")]
    RepeatedKey(String),
    #[error("{0:?} has a name that is empty or begins with a dot")]
    InvalidKey(String),
}

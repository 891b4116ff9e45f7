//! What a write stores in a key.

use bytes::Bytes;

/// The value to write to a key: its bytes, and optional flags for the application's own use.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// client.kv().put("bytes", kv::Value::from([1, 2, 3])).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Value {
    pub(crate) bytes: Bytes,
    pub(crate) flags: u64,
}

impl Value {
    /// Sets the flags, a number that is stored with the value and that the servers do not
    /// interpret. A write without flags resets them to 0.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().put("web/port", kv::Value::from("8080").flags(42)).await?;
    /// # Ok(()) }
    /// ```
    pub fn flags(mut self, flags: u64) -> Self {
        self.flags = flags;
        self
    }
}

impl<T: AsRef<[u8]>> From<T> for Value {
    fn from(bytes: T) -> Self {
        Value {
            bytes: Bytes::copy_from_slice(bytes.as_ref()),
            flags: 0,
        }
    }
}

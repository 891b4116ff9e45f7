//! The limits of a connection, to a client and to an instance alike.

use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::TcpStream;

/// Lets the system end a connection if the other side is gone, or does not read what it gets.
pub fn limit_silence(stream: &TcpStream) {
    // If one fails, the connection may only stay longer, or be slower.
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, SILENCE_MAX);
    let _ = sockopt::set_tcp_user_timeout(stream, SILENCE_MS_MAX);
}

/// How long the other side may leave data unread, or a question of its system unanswered.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
const SILENCE_MS_MAX: u32 = 60_000;
/// The head of an answer, and of a request.
pub const HEAD_BYTES_MAX: usize = 64 << 10;
/// The same for HTTP/2, which counts 32 bytes more for each header. Source: RFC 9113, section
/// 6.5.2.
pub const HEADER_LIST_BYTES_MAX: u32 = 80 << 10;

//! A long wire between two ports of this machine. It delays bytes, and loses none.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use anyhow::Result;

/// The reads that may be on their way in each direction.
const PARTS_MAX: usize = 4096;

/// Passes the connections to `outer` on to `inner`, until this process ends.
///
/// # Errors
/// If `outer` is in use.
pub fn relay(outer: SocketAddr, inner: SocketAddr, one_way: Duration) -> Result<()> {
    let listener = TcpListener::bind(outer)?;
    let connect = move |near: TcpStream| -> Result<()> {
        let far = TcpStream::connect(inner)?;
        delay(near.try_clone()?, far.try_clone()?, one_way)?;
        delay(far, near, one_way)
    };
    // A connection that fails is closed, as by a router.
    spawn(move || {
        listener
            .incoming()
            .flatten()
            .for_each(|near| _ = connect(near))
    });
    Ok(())
}

fn delay(mut from: TcpStream, mut to: TcpStream, time: Duration) -> Result<()> {
    to.set_nodelay(true)?;
    let (sender, parts) = sync_channel(PARTS_MAX);
    spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer)
            && sender
                .send((Instant::now() + time, buffer[..length].to_vec()))
                .is_ok()
        {}
    });
    spawn(move || {
        let _ = parts
            .iter()
            .try_for_each(|(due, part): (Instant, Vec<u8>)| {
                sleep(due.saturating_duration_since(Instant::now()));
                to.write_all(&part)
            });
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}

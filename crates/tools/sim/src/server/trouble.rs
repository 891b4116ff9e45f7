//! A calm time in which one server of several is in trouble, and nothing else happens: it hangs,
//! its machine is off, its disk is bad, or it does not reach the others. Or the disks of most
//! servers are bad.

use std::time::Duration;

use super::faults::{End, TROUBLES, TroubleKind};
use super::invariants::answered::Trouble;
use super::process::life;
use super::world::World;

/// A disk that finishes nothing needs this time for each call.
const STALLED_CALL: Duration = Duration::from_secs(60);
/// Each sync of a slow storage system takes this long.
const SLOW_SYNC: Duration = Duration::from_millis(2500);
/// While most disks are stalled, each sync takes exactly this long, which outlasts the trouble.
/// [`STALLED_CALL`] is only an average, so a write could finish by chance.
const STALLED_SYNC: Duration = Duration::from_secs(35);

/// Begins a random trouble, for this time.
pub fn begin(world: &mut World, time: Duration) {
    let servers = world.servers.len();
    let mut server = world.rng.nemesis.place(servers);
    let kind = world
        .rng
        .nemesis
        .pick(&TROUBLES)
        .copied()
        .unwrap_or(TroubleKind::Hangs);
    let kind = world.trouble.unwrap_or(kind);
    let now = world.now();
    let machines = world.nodes.len();
    world.note("trouble", server as u64, format_args!("{kind:?}"));
    match kind {
        TroubleKind::Hangs => world.servers[server].host.pause(now, now + time),
        TroubleKind::IsOff => {
            world.servers[server].host.down_until = now + time;
            life::crash(world, server, End::PowerLoss, "in trouble");
        }
        TroubleKind::FullDisk => {
            let mut disk = world.servers[server].disk.state();
            disk.faults.capacity_bytes = Some(disk.used_bytes());
        }
        TroubleKind::StalledDisk => world.servers[server].host.slow_disk = Some(STALLED_CALL),
        TroubleKind::AllDisksSlow => {
            world
                .servers
                .iter_mut()
                .for_each(|server| server.host.fixed_sync = Some(SLOW_SYNC));
        }
        TroubleKind::MostDisksStalled => {
            let leader = world.leader().unwrap_or(server);
            for next in 0..servers.div_ceil(2) {
                world.servers[(leader + next) % servers].host.fixed_sync = Some(STALLED_SYNC);
            }
        }
        TroubleKind::Isolated => {
            let pairs = (0..machines).flat_map(|peer| [(server, peer), (peer, server)]);
            world.network.cut(pairs);
        }
        TroubleKind::Mute => world.network.cut((0..machines).map(|peer| (server, peer))),
        TroubleKind::CutLink => {
            let leader = world.leader();
            let to = leader
                .filter(|leader| *leader != server)
                .unwrap_or((server + 1) % servers);
            world.network.cut([(server, to)]);
            // A server that does not hear its leader has none.
            if leader == Some(server) {
                server = to;
            }
        }
    }
    let is_shared = matches!(
        kind,
        TroubleKind::AllDisksSlow | TroubleKind::MostDisksStalled
    );
    let serves = is_shared || matches!(kind, TroubleKind::FullDisk | TroubleKind::StalledDisk);
    world.rules.answered.begin(Trouble {
        since: now,
        server,
        serves,
        is_shared,
    });
}

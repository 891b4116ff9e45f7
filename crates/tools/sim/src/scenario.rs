//! Choices that a run makes for its worlds, so that a rare situation happens in most of them. The
//! seed decides everything else.

use std::fmt;
use std::fmt::Debug;

use anyhow::ensure;
use clap::builder::RangedU64ValueParser;

use crate::server::faults::{CLUSTER_FAULTS, FAULTS, Fault, TROUBLES, TroubleKind};
use crate::workload::WorldName;
use crate::workload::WorldName::{Datacenter, Pool, Restore, Server};

/// The default leaves every choice to the seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, clap::Args)]
pub struct Scenario {
    /// How many servers each cluster has, from 1 to 5
    #[arg(long, value_parser = RangedU64ValueParser::<usize>::new().range(1..=5))]
    pub servers: Option<usize>,
    /// The cluster of a pool starts with one server, which the others join
    #[arg(long)]
    pub grows: bool,
    /// The only fault of the servers, such as power-loss
    #[arg(long, value_parser = |text: &str| named(&[&FAULTS[..], &CLUSTER_FAULTS].concat(), text))]
    pub fault: Option<Fault>,
    /// What happens to one server of a datacenter after the faults, such as stalled-disk
    #[arg(long, value_parser = |text: &str| named(&TROUBLES, text))]
    pub trouble: Option<TroubleKind>,
}

impl Scenario {
    /// # Errors
    /// If a choice would have no effect in this kind of world.
    pub fn check(&self, world: Option<WorldName>) -> anyhow::Result<()> {
        let has_servers = matches!(world, Some(Server | Datacenter | Restore));
        let is_at_least = |count| self.servers.is_some_and(|servers| servers >= count);
        ensure!(
            !self.grows || world == Some(Pool),
            "--grows needs --world pool"
        );
        if let Some(fault) = self.fault {
            ensure!(
                has_servers,
                "--fault needs --world server, datacenter or restore"
            );
            ensure!(
                FAULTS.contains(&fault) || is_at_least(2),
                "this fault needs --servers 2 or more"
            );
        }
        ensure!(
            self.trouble.is_none() || world == Some(Datacenter) && is_at_least(3),
            "--trouble needs --world datacenter, and --servers 3 or more"
        );
        Ok(())
    }
}

/// As arguments of the command line, each after a space.
impl fmt::Display for Scenario {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.servers
            .iter()
            .try_for_each(|servers| write!(out, " --servers {servers}"))?;
        out.write_str(if self.grows { " --grows" } else { "" })?;
        self.fault
            .iter()
            .try_for_each(|fault| write!(out, " --fault {}", name(fault)))?;
        self.trouble
            .iter()
            .try_for_each(|trouble| write!(out, " --trouble {}", name(trouble)))
    }
}

fn named<T: Copy + Debug>(all: &[T], text: &str) -> anyhow::Result<T> {
    let found = all.iter().find(|choice| name(choice) == text).copied();
    let names = || all.iter().map(name).collect::<Vec<_>>().join(", ");
    found.ok_or_else(|| anyhow::anyhow!("choose one of {}", names()))
}

/// `network-one-way` for `Network(OneWay)`.
fn name(choice: &impl Debug) -> String {
    let mut name = String::new();
    for letter in format!("{choice:?}")
        .chars()
        .filter(char::is_ascii_alphabetic)
    {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

//! `services drain` and `services undrain`: start and end the drain of an instance on any node.

use serde_json::Value;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::raw;

pub const DRAIN: Command = Command {
    name: "services drain",
    synopsis: "Drains an instance on any node",
    arguments: "[options] ID",
    help: "
Drains the service instance with this ID. Tribune's load balancers and the
mesh then use the instance only while no other one can take the calls. The
command works through any agent in the instance's datacenter.

    $ {program} services drain -node=c1 web1
",
    flags: &[NODE_FLAG],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(drain),
    ..Command::FOR_AGENT
};

pub const UNDRAIN: Command = Command {
    name: "services undrain",
    synopsis: "Ends the drain of an instance on any node",
    arguments: "[options] ID",
    help: "
Ends the drain of the service instance with this ID, so that it gets its share
of the calls again. The command works through any agent in the instance's
datacenter.

    $ {program} services undrain -node=c1 web1
",
    flags: &[NODE_FLAG],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(undrain),
    ..Command::FOR_AGENT
};

const NODE_FLAG: Flag = Flag::text("node", "The name of the instance's node. Required.");

const ROUTE: &str = "/v1/node/drain/";

fn drain(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let instance = Instance::of(flags)?;
    instance.set_drained(console, flags, true)?;
    let Instance { node, id } = instance;
    console.line(&format!("Drained {id:?} on {node:?}"));
    Ok(())
}

fn undrain(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let instance = Instance::of(flags)?;
    instance.set_drained(console, flags, false)?;
    let Instance { node, id } = instance;
    console.line(&format!("Ended the drain of {id:?} on {node:?}"));
    Ok(())
}

/// The service instance that the command line names.
#[derive(Clone, Copy)]
struct Instance<'a> {
    node: &'a str,
    id: &'a str,
}

impl<'a> Instance<'a> {
    fn of(flags: &'a Parsed) -> Result<Instance<'a>, Failure> {
        let [id] = flags.words.as_slice() else {
            return Err(Failure::with_usage("Specify the ID of one instance"));
        };
        let Some(node) = flags.given("node") else {
            return Err(Failure::with_usage(
                "Specify the instance's node, with -node",
            ));
        };
        Ok(Instance { node, id })
    }

    fn set_drained(
        self,
        console: &mut Console,
        flags: &Parsed,
        is_drained: bool,
    ) -> Result<(), Failure> {
        let client = console.client(flags)?;
        let enable = is_drained.to_string();
        let params = [("service-id", self.id), ("enable", &enable)];
        let request = raw::send_with(&client, "PUT", (ROUTE, self.node), &params, &Value::Null);
        let context = if is_drained {
            "Error draining the instance"
        } else {
            "Error ending the drain"
        };
        console.wait(request, context)?;
        Ok(())
    }
}

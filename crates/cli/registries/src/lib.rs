//! The commands for a switch from Eureka or Nacos: `eureka preload`, `nacos preload` and `nacos
//! import`.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod eureka_preload;
mod export;
pub mod nacos_import;
pub mod nacos_preload;
mod preload;
mod server;

use tribune_cli_base::Command;

pub const EUREKA: Command = Command {
    name: "eureka",
    synopsis: "Helps with a switch from Eureka",
    help: "
Prepares Tribune for applications that have used a Eureka server so far.

    $ {program} eureka preload -from=http://eureka.example:8761/eureka
",
    ..Command::PARENT
};

pub const NACOS: Command = Command {
    name: "nacos",
    synopsis: "Helps with a switch from Nacos",
    help: "
Prepares Tribune for applications that have used a Nacos server so far.

    $ {program} nacos import export.zip
    $ {program} nacos preload -from=http://nacos.example:8848
",
    ..Command::PARENT
};

//! `acl templated-policy`: the built-in policies for common jobs.

use tribune_cli_base::output::FORMAT_FLAG;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::requests::{Noun, Requests, required, text};
use super::{NAME, show};

pub const COMMAND: Command = Command {
    name: "acl templated-policy",
    synopsis: "Shows the templated policies",
    help: "
Shows the templated policies. A templated policy is a built-in set of rules
for a common job, such as answering DNS queries.

    $ {program} acl templated-policy list
    $ {program} acl token create -templated-policy=builtin/dns
",
    ..Command::PARENT
};

pub const LIST: Command = Command {
    name: "acl templated-policy list",
    synopsis: "Lists the templated policies",
    help: "
Lists the names of the templated policies.

    $ {program} acl templated-policy list
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(list),
    ..Command::FOR_SERVERS
};

pub const PREVIEW: Command = Command {
    name: "acl templated-policy preview",
    synopsis: "Shows the rules that a template generates",
    help: "
Shows the rules that a templated policy generates from its variables.

    $ {program} acl templated-policy preview -name=builtin/service \\
        -var=name:web
",
    flags: &[
        NAME,
        Flag::list("var", "A variable for the templated policy, as name:VALUE."),
        Flag::text("file", "A file with the templated policy, in HCL or JSON."),
        FORMAT_FLAG,
    ],
    run: Run::Flags(preview),
    ..Command::FOR_SERVERS
};

pub const READ: Command = Command {
    name: "acl templated-policy read",
    synopsis: "Shows a templated policy",
    help: "
Shows a templated policy with its rules.

    $ {program} acl templated-policy read -name=builtin/service
",
    flags: &[
        NAME,
        FORMAT_FLAG,
        Flag::bool("meta", "Also show the schema of its variables."),
    ],
    run: Run::Flags(read),
    ..Command::FOR_SERVERS
};

fn list(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let templates_by_name = Requests::new(console, flags)?.get(
        "templated-policies",
        &[],
        "Failed to retrieve the templated policies",
    )?;
    let names: String = templates_by_name
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, _)| format!("{name}\n"))
        .collect();
    show::print(console, flags, &templates_by_name, &names)
}

fn read(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let path = format!("templated-policy/name/{}", required(flags, "name")?);
    let template =
        Requests::new(console, flags)?.get(&path, &[], "Error reading templated policy")?;
    let name = text(&template, "TemplateName");
    let description = text(&template, "Description");
    let schema = text(&template, "Schema");
    let rules = text(&template, "Template");
    // A template has either no variable, or a single one that is called `name`.
    let variables = if schema.is_empty() {
        "None"
    } else if flags.bool("meta") {
        schema
    } else {
        "name"
    };
    let details = format!(
        "Name:            {name}\nDescription:     {description}\n\
         Input variables: {variables}\nRaw Template:{rules}\n"
    );
    show::print(console, flags, &template, &details)
}

fn preview(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let mut requests = Requests::new(console, flags)?;
    let name_flag = "name";
    let file_flag = "file";
    let templates = super::grants::templates(&mut requests, name_flag, file_flag)?;
    let [template] = templates.as_slice() else {
        return Err(Failure::text(
            "Must specify one templated policy, by -name or -file",
        ));
    };
    let path = format!(
        "templated-policy/preview/{}",
        text(template, "TemplateName")
    );
    let variables = template["TemplateVariables"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    let policy = requests.send(
        "POST",
        &path,
        &variables.into(),
        "Failed to generate the preview",
    )?;
    show::one(console, flags, Noun::Policy, &policy)
}

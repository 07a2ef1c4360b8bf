//! Generates `docs/settings.md` from the options of `serve`, and checks that it is current.

use std::fs;

use clap::{Arg, CommandFactory};

use super::{GROUPS, names, options, schema};
use crate::cli::{Cli, help, reload};

const INTRODUCTION: &str = "\
# Settings

<!-- Generated from the source: DATAD_UPDATE_DOCS=1 cargo test --all-features --bins settings::reference -->

These are the settings of `serve`; `check` and `doctor` accept them too. Each entry shows the flag, the environment
variable, and the name and type in the TOML config file. Flags override variables, which override the file.

- An empty variable counts as unset. In the file, `-` and `_` are interchangeable.
- A string in the file is read like the value of the flag. [syntax.md](syntax.md) lists the accepted forms.
- **Reloadable** settings apply on SIGHUP or `POST /-/reload`. Changing any other setting needs a restart.
- The etcd settings need a build with the `etcd` feature, and `--otlp` needs the `otlp` feature.
- `datad-gossip check` prints the effective settings, and `datad-gossip check --schema` the file's JSON schema.

Settings by prefix are tables in the file:

```toml
prefix_replicas = { \"github.com/our-org/\" = 3 }
refresh = { \"github.com/\" = { interval = \"1h\", min = \"5m\", max = \"1day\" } }
origin_limits = { \"github.com/\" = { concurrency = 4, per_second = 0.5 } }
```

A flag or variable from one of these groups replaces the whole group in the file:

";

fn heading(option: &Arg) -> &str {
    option.get_help_heading().unwrap_or("General")
}

fn row(option: &Arg) -> String {
    let mut names = Vec::new();
    if !option.is_hide_set() {
        let separator = if option.is_require_equals_set() { '=' } else { ' ' };
        let value = option.get_value_names().filter(|_| option.get_action().takes_values());
        let value = value.map(|names| format!("{separator}{}", names[0])).unwrap_or_default();
        names.push(format!("`--{}{value}`", option.get_long().unwrap()));
    }
    names.push(format!("`{}`", names::variable(option).unwrap()));
    if options().get_arguments().any(|setting| setting.get_id() == option.get_id()) {
        let kind = schema::types(&schema::kind(option)).join(" or ").replace("object", "table");
        names.push(format!("`{}` ({kind})", option.get_id()));
    }
    let help = option.get_long_help().or(option.get_help()).unwrap().to_string();
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    let declared = option.get_default_values().first().and_then(|value| value.to_str());
    let (description, default) = help.rsplit_once(" [default: ").unwrap_or((&help, declared.unwrap_or_default()));
    let mut description = format!("{}.", description.trim_end_matches('.'));
    for value in option.get_possible_values() {
        description.extend(value.get_help().map(|help| format!("<br>`{}`: {help}.", value.get_name())));
    }
    if reload::is_reloadable(option.get_id().as_str()) {
        description += " **Reloadable.**";
    }
    let cells = [&names.join("<br>"), &description, default.trim_end_matches(']')].map(|cell| cell.replace('|', "\\|"));
    format!("| {} |\n", cells.join(" | "))
}

fn render() -> String {
    let mut program = help::layout(Cli::command());
    program.build();
    let all = program.find_subcommand("serve").unwrap().get_arguments();
    let all: Vec<&Arg> = all.filter(|option| option.get_env().is_some()).collect();
    let mut page = INTRODUCTION.to_owned();
    page.extend(GROUPS.map(|group| format!("- `{}`\n", group.join("`, `"))));
    let mut remaining = all;
    while let Some(title) = remaining.first().copied().map(heading) {
        page += &format!("\n## {title}\n\n| setting | description | default |\n| --- | --- | --- |\n");
        page.extend(remaining.extract_if(.., |option| heading(option) == title).map(row));
    }
    page
}

#[test]
fn the_settings_reference_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/settings.md");
    if std::env::var_os("DATAD_UPDATE_DOCS").is_some() {
        fs::write(path, render()).unwrap();
    }
    assert!(fs::read_to_string(path).unwrap() == render(), "{path} is outdated; rerun with DATAD_UPDATE_DOCS=1");
}

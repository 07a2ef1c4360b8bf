//! `SCENARIOS.md` says what a script can contain. It follows from the types: `DATAD_WRITE=1 cargo test -p datad-sim --test
//! reference` writes it again after a change.

use std::{fs, path::Path};

use datad_gossip::internal::limits::Limits;
use datad_sim::{Script, script::Traffic};
use serde::Serialize;
use syn::{Attribute, Expr, Field, Item, ItemEnum, ItemStruct, Lit, Meta};

const FILES: [&str; 9] = [
    "src/script/mod.rs",
    "src/script/fault.rs",
    "src/script/sickness.rs",
    "src/script/trigger.rs",
    "src/model/link.rs",
    "src/model/left.rs",
    "src/model/moment.rs",
    "src/model/request.rs",
    "../src/config.rs",
];

const BEGIN: &str = "# Scripts

Every setting of a script, made from the types by a test. `scenarios/` has examples, and `datad-sim run --seed 7 --script
F.toml` writes the script of a seed. Times are written like `\"1m 30s\"`, machines are `n1`, `n2`, ... and clients `c1`, `c2`, ...
What is not set has its default.
";

/// The words of the doc comment as one line.
fn words(attributes: &[Attribute]) -> String {
    let text = |attribute: &Attribute| match &attribute.meta {
        Meta::NameValue(doc) if doc.path.is_ident("doc") => match &doc.value {
            Expr::Lit(text) => match &text.lit {
                Lit::Str(text) => Some(text.value()),
                _ => None,
            },
            _ => None,
        },
        _ => None,
    };
    let lines: Vec<String> = attributes.iter().filter_map(text).collect();
    // What follows is for readers of the code.
    let first = lines.iter().take_while(|line| !line.trim().is_empty());
    first.map(|line| line.trim()).collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

/// The name in a file: `serde` may rename it.
fn name(attributes: &[Attribute], usual: &str) -> String {
    let mut renamed = None;
    for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("serde")) {
        let _ = attribute.parse_nested_meta(|meta| {
            if meta.path.is_ident("rename") {
                renamed = Some(meta.value()?.parse::<syn::LitStr>()?.value());
            } else if meta.input.peek(syn::Token![=]) {
                let _: Expr = meta.value()?.parse()?;
            }
            Ok(())
        });
    }
    renamed.unwrap_or_else(|| usual.to_owned())
}

fn kebab(variant: &str) -> String {
    let mut name = String::new();
    for letter in variant.chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.extend(letter.to_lowercase());
    }
    name
}

struct Types(Vec<Item>);

impl Types {
    fn read() -> Self {
        let here = Path::new(env!("CARGO_MANIFEST_DIR"));
        let items = |file: &&str| syn::parse_file(&fs::read_to_string(here.join(file)).unwrap()).unwrap().items;
        Self(FILES.iter().flat_map(items).collect())
    }

    fn table(&self, wanted: &str) -> &ItemStruct {
        let found = self.0.iter().find_map(|item| match item {
            Item::Struct(item) if item.ident == wanted => Some(item),
            _ => None,
        });
        found.unwrap_or_else(|| panic!("no struct {wanted}"))
    }

    fn choice(&self, wanted: &str) -> &ItemEnum {
        let found = self.0.iter().find_map(|item| match item {
            Item::Enum(item) if item.ident == wanted => Some(item),
            _ => None,
        });
        found.unwrap_or_else(|| panic!("no enum {wanted}"))
    }
}

fn field_name(field: &Field) -> String {
    name(&field.attrs, &field.ident.as_ref().unwrap().to_string())
}

/// A section about the fields of a struct, with the defaults in `usual`.
fn section(page: &mut String, title: &str, table: &ItemStruct, usual: &impl Serialize) {
    let usual = toml::Table::try_from(usual).unwrap();
    *page +=
        &format!("\n## {title}\n\n{}\n\n| setting | meaning | default |\n| --- | --- | --- |\n", words(&table.attrs));
    let is_skip = |attribute: &Attribute| attribute.parse_args::<syn::Ident>().is_ok_and(|word| word == "skip");
    for field in table.fields.iter().filter(|field| !field.attrs.iter().any(is_skip)) {
        let name = field_name(field);
        let value = match usual.get(&name) {
            Some(toml::Value::Table(_)) => continue,
            Some(value) if value.as_array().is_none_or(|array| array.is_empty()) => format!("`{value}`"),
            Some(_) => continue,
            None => "not set".to_owned(),
        };
        *page += &format!("| `{name}` | {} | {value} |\n", words(&field.attrs));
    }
}

/// A list of the variants, each with its fields.
fn choices(page: &mut String, choice: &ItemEnum) {
    for variant in &choice.variants {
        let name = name(&variant.attrs, &kebab(&variant.ident.to_string()));
        *page += format!("- `{name}`: {}", words(&variant.attrs)).trim_end_matches([':', ' ']);
        for field in &variant.fields {
            *page += &format!(" `{}`: {}", field_name(field), words(&field.attrs));
        }
        page.push('\n');
    }
}

fn page() -> String {
    let types = Types::read();
    let usual = Script::default();
    let mut page = BEGIN.to_owned();
    section(&mut page, "The script itself", types.table("Script"), &usual);
    section(&mut page, "`[cluster]`", types.table("Cluster"), &usual.cluster);
    section(&mut page, "`[network]`", types.table("Link"), &usual.network);
    section(&mut page, "`[data]`", types.table("Data"), &usual.data);
    section(&mut page, "`[traffic]`", types.table("Traffic"), &Traffic::default());
    section(&mut page, "`[expect]`", types.table("Expect"), &usual.expect);
    page += "\n## `[[request]]`\n\nOne request: `at` a time, to a `node`, for a `key`, and `what`:\n\n";
    choices(&mut page, types.choice("RequestKind"));
    page += "\n## `[[fault]]`\n\nA fault begins `at` a time and lasts `for` a time. Without `for`, a crash, a leave, a drain, a pause and a cut from all others are never healed, and any other fault lasts until the script ends. `kind` is one of:\n\n";
    choices(&mut page, types.choice("FaultKind"));
    page += "\nA crash leaves on the `disk`:\n\n";
    choices(&mut page, types.choice("Left"));
    page += "\nA `crash-between` comes `after` one of these moments:\n\n";
    choices(&mut page, types.choice("Moment"));
    page += "\n## `[[sickness]]`\n\nA `node` is sick from `at` a time, `for` a time or until the script ends. `kind` is one of:\n\n";
    choices(&mut page, types.choice("SicknessKind"));
    let trigger = types.table("Trigger");
    page += &format!("\n## `[[trigger]]`\n\n{}\n\n", words(&trigger.attrs));
    for field in &trigger.fields {
        page += &format!("- `{}`: {}\n", field_name(field), words(&field.attrs));
    }
    page += "\nThe events:\n\n";
    choices(&mut page, types.choice("TriggerPoint"));
    page += "\nThe faults:\n\n";
    choices(&mut page, types.choice("TriggerKind"));
    section(&mut page, "`[node]`", types.table("NodeConfig"), &usual.node);
    page += "\n## `[limits]`\n\nSizes and times inside nodes, which no operator sets.\n\n| setting | least | usual |\n| --- | --- | --- |\n";
    let _ = Limits::chosen(|name, least, most| {
        page += &format!("| `{name}` | {least} | {most} |\n");
        most
    });
    page += "\nTimes are in milliseconds here, and written like all others in a script.\n";
    page
}

#[test]
fn the_reference_of_scripts_is_what_the_types_say() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("SCENARIOS.md");
    let page = page();
    if std::env::var_os("DATAD_WRITE").is_some() {
        fs::write(&file, &page).unwrap();
    }
    let written = fs::read_to_string(&file).unwrap_or_default();
    assert!(written == page, "SCENARIOS.md is out of date: write it again with DATAD_WRITE=1");
}

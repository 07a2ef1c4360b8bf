//! The lengths of functions.

use syn::{ImplItemFn, ItemFn, spanned::Spanned, visit::Visit};

use crate::imports::Sources;

/// Lines of a function beyond which it is hard to read as a whole.
const FUNCTION_LINES_MAX: usize = 120;

/// Longer functions, with the reasons.
const LONG_FUNCTIONS: [(&str, &str); 2] = [
    ("the_wire_form_of_every_message_is_pinned", "a line or two a message"),
    ("fault_kind", "an arm for each kind of fault, one below the other"),
];

struct Functions<'a> {
    file: &'a str,
    long: Vec<String>,
}

impl Functions<'_> {
    fn note(&mut self, name: &syn::Ident, all: impl Spanned) {
        let span = all.span();
        let lines = span.end().line + 1 - span.start().line;
        if lines > FUNCTION_LINES_MAX && !LONG_FUNCTIONS.iter().any(|(long, _)| name == long) {
            self.long.push(format!("{}: {name} has {lines} lines", self.file));
        }
    }
}

impl<'ast> Visit<'ast> for Functions<'_> {
    fn visit_item_fn(&mut self, function: &'ast ItemFn) {
        self.note(&function.sig.ident, &function.block);
        syn::visit::visit_item_fn(self, function);
    }

    fn visit_impl_item_fn(&mut self, function: &'ast ImplItemFn) {
        self.note(&function.sig.ident, &function.block);
        syn::visit::visit_impl_item_fn(self, function);
    }
}

/// The functions of `folder` that are longer than they should be.
fn too_long(folder: &str, sources: &Sources) -> Vec<String> {
    let mut found = Vec::new();
    for (name, text) in sources {
        let file = format!("{folder}/{name}");
        let mut functions = Functions { file: &file, long: Vec::new() };
        functions.visit_file(&syn::parse_file(text).unwrap());
        found.append(&mut functions.long);
    }
    found
}

#[test]
fn functions_are_short_unless_a_reason_is_given() {
    for folder in ["src", "macros/src", "sim/src"] {
        assert_eq!(too_long(folder, &crate::sources(folder)), Vec::<String>::new());
    }
}

#[test]
fn a_long_function_is_found() {
    let body = "    let _ = 1;\n".repeat(FUNCTION_LINES_MAX);
    let sources = [("a.rs".to_owned(), format!("fn f() {{\n{body}}}\n"))];
    let found = too_long("src", &sources.into());
    assert_eq!(found, ["src/a.rs: f has 122 lines"]);
}

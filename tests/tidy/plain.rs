//! One binding and one effect on each line.

use syn::{Expr, ExprAssign, Local, Pat, spanned::Spanned, visit::Visit};

/// The lines that unpack a tuple which they build, or that discard a result within an expression.
#[derive(Default)]
struct DenseLines(Vec<usize>);

impl<'ast> Visit<'ast> for DenseLines {
    fn visit_local(&mut self, local: &'ast Local) {
        let pattern = match &local.pat {
            Pat::Type(typed) => &*typed.pat,
            pattern => pattern,
        };
        // With `else`, the tuple is one condition.
        if let Some(init) = local.init.as_ref().filter(|init| init.diverge.is_none())
            && matches!((pattern, &*init.expr), (Pat::Tuple(_), Expr::Tuple(_)))
        {
            self.0.push(local.span().start().line);
        }
        syn::visit::visit_local(self, local);
    }

    fn visit_expr_assign(&mut self, assignment: &'ast ExprAssign) {
        if matches!((&*assignment.left, &*assignment.right), (Expr::Tuple(_), Expr::Tuple(_)) | (Expr::Infer(_), _)) {
            self.0.push(assignment.span().start().line);
        }
        syn::visit::visit_expr_assign(self, assignment);
    }
}

fn dense_lines(text: &str) -> Vec<usize> {
    let mut lines = DenseLines::default();
    lines.visit_file(&syn::parse_file(text).unwrap());
    lines.0
}

#[test]
fn each_binding_and_effect_is_a_statement() {
    let mut found = Vec::new();
    for folder in ["src", "macros/src", "sim/src"] {
        for (name, text) in crate::sources(folder) {
            found.extend(dense_lines(&text).iter().map(|line| format!("{folder}/{name}:{line}")));
        }
    }
    assert!(found.is_empty(), "write separate statements, or `mem::swap` for a swap: {found:#?}");
}

#[test]
fn dense_lines_are_found() {
    let text = "fn f() {
        let (a, b) = (1, 2);
        (a, b) = (3, 4);
        reply.inspect(|_| _ = flag.then(act));
        let (sender, receiver) = channel();
        let (Some(a), Some(b)) = (a, b) else { return };
    }";
    assert_eq!(dense_lines(text), [2, 3, 4]);
}

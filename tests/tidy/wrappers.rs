//! The simulator's wrapper of providers must hide no path of a node.

use std::collections::{BTreeMap, BTreeSet};

use syn::{ExprMethodCall, ImplItem, Item, TraitItem, visit::Visit};

/// The methods that a body calls on `self`.
#[derive(Default)]
struct Calls(BTreeSet<String>);

impl<'ast> Visit<'ast> for Calls {
    fn visit_expr_method_call(&mut self, call: &'ast ExprMethodCall) {
        if matches!(&*call.receiver, syn::Expr::Path(path) if path.path.is_ident("self")) {
            self.0.insert(call.method.to_string());
        }
        syn::visit::visit_expr_method_call(self, call);
    }
}

/// Returns the methods of `Provider` whose default does not reach the wrapped provider.
fn undelegated() -> BTreeSet<String> {
    let mut calls = BTreeMap::new();
    for item in syn::parse_file(&crate::sources("src/provider")["mod.rs"]).unwrap().items {
        let Item::Trait(provider) = item else { continue };
        for item in provider.items {
            if let TraitItem::Fn(method) = item {
                let mut found = Calls::default();
                found.visit_trait_item_fn(&method);
                calls.insert(method.sig.ident.to_string(), found.0);
            }
        }
    }
    // A default that only calls one other method leads to its former name.
    for (name, called) in calls.clone() {
        if called.len() == 1 && !called.contains("inner") {
            let former = calls.remove(called.first().unwrap()).unwrap();
            calls.insert(name, former);
        }
    }
    calls.into_iter().filter(|(_, called)| !called.contains("inner")).map(|(name, _)| name).collect()
}

#[test]
fn the_simulator_forwards_every_method_that_is_not_delegated() {
    let mut missing = undelegated();
    assert!(missing.contains("cached") && missing.contains("scoped") && !missing.contains("metrics"), "{missing:?}");
    for item in syn::parse_file(&crate::sources("sim/src/oracle")["watched.rs"]).unwrap().items {
        let Item::Impl(implementation) = item else { continue };
        for item in implementation.items {
            if let ImplItem::Fn(method) = item {
                missing.remove(&method.sig.ident.to_string());
            }
        }
    }
    assert!(missing.is_empty(), "forward these in sim/src/oracle/watched.rs: {missing:?}");
}

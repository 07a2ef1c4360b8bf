//! Reads from a method's return type whether it can fail, and whether it can refuse.
//!
//! A macro sees only how a type is spelled. So the generated code makes the compiler confirm each conclusion.

use syn::{GenericArgument, PathArguments, ReturnType, Type, parse_quote};

pub(crate) struct Returns {
    /// The whole return type, if that is an `anyhow::Result`.
    pub(crate) fallible: Option<Type>,
    pub(crate) reply: Type,
    pub(crate) refusal: Option<Type>,
}

impl Returns {
    pub(crate) fn read(output: &ReturnType) -> Self {
        let whole = match output {
            ReturnType::Default => parse_quote!(()),
            ReturnType::Type(_, whole) => (**whole).clone(),
        };
        let (fallible, rest) = match result_arguments(&whole)[..] {
            [value] => (Some(whole.clone()), value),
            [value, error] if is_anyhow_error(error) => (Some(whole.clone()), value),
            _ => (None, &whole),
        };
        match result_arguments(rest)[..] {
            [reply, refusal] => Self { fallible, reply: reply.clone(), refusal: Some(refusal.clone()) },
            _ => Self { fallible, reply: rest.clone(), refusal: None },
        }
    }
}

/// Removes parentheses, and the invisible ones around a type that a `macro_rules` has passed on.
pub(crate) fn ungrouped(written: &Type) -> &Type {
    match written {
        Type::Group(group) => ungrouped(&group.elem),
        Type::Paren(parenthesized) => ungrouped(&parenthesized.elem),
        other => other,
    }
}

pub(crate) fn last_segment(written: &Type) -> Option<&syn::PathSegment> {
    let Type::Path(path) = ungrouped(written) else { return None };
    path.path.segments.last()
}

/// Returns the type arguments of a type that is called `Result`, and none for any other.
fn result_arguments(written: &Type) -> Vec<&Type> {
    let Some(segment) = last_segment(written).filter(|segment| segment.ident == "Result") else { return Vec::new() };
    let PathArguments::AngleBracketed(arguments) = &segment.arguments else { return Vec::new() };
    let mut types = Vec::new();
    for argument in &arguments.args {
        if let GenericArgument::Type(argument) = argument {
            types.push(argument);
        }
    }
    types
}

fn is_anyhow_error(written: &Type) -> bool {
    let Type::Path(path) = ungrouped(written) else { return false };
    let names: Vec<String> = path.path.segments.iter().map(|segment| segment.ident.to_string()).collect();
    names.ends_with(&["anyhow".to_owned(), "Error".to_owned()])
}

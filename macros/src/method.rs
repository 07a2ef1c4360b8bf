//! Reads one `async fn` of the block.

use std::collections::BTreeSet;

use syn::{
    Attribute, Error, FnArg, Ident, ImplItemFn, LitStr, Meta, Pat, PatType, Receiver, ReceiverKind, Safety, Signature,
    Type, Visibility,
    ext::IdentExt,
    visit_mut::{self, VisitMut},
};

use crate::returns::{Returns, last_segment, ungrouped};

const STORED_AS: &str = "stored_as";
/// The stored name of a reply that has no value. No method can have it.
pub(crate) const ERROR_NAME: &str = "$error";

/// A request. Its types do not mention `Self`, so they are valid outside the block.
pub(crate) struct Method {
    pub(crate) name: Ident,
    pub(crate) stored_name: String,
    pub(crate) visibility: Visibility,
    /// Its `#[cfg]`, which everything that is written for it needs too.
    pub(crate) conditions: Vec<Attribute>,
    /// Its comment and `#[deprecated]`, for the caller's methods.
    pub(crate) docs: Vec<Attribute>,
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) returns: Returns,
}

pub(crate) enum Parameter {
    /// The reference type of the context.
    Context(Box<Type>),
    Argument(Box<Argument>),
}

pub(crate) struct Argument {
    pub(crate) name: Ident,
    pub(crate) stored_name: String,
    pub(crate) value_type: Type,
    /// Its `#[serde]`, such as `default`.
    pub(crate) serde: Vec<Attribute>,
}

impl Method {
    pub(crate) fn read(function: &ImplItemFn, actor: &Type) -> syn::Result<Self> {
        let mut signature = function.sig.clone();
        check_signature(&signature)?;
        ReplaceSelf(actor).visit_signature_mut(&mut signature);
        let mut parameters = Vec::new();
        for input in &signature.inputs {
            if let FnArg::Typed(input) = input {
                parameters.push(Parameter::read(input)?);
            }
        }
        let method = Self {
            stored_name: stored_name(&function.attrs)?.unwrap_or_else(|| signature.ident.unraw().to_string()),
            visibility: function.vis.clone(),
            conditions: named(&function.attrs, &["cfg"]),
            docs: named(&function.attrs, &["doc", "deprecated"]),
            parameters,
            returns: Returns::read(&signature.output),
            name: signature.ident,
        };
        method.check_stored_names()?;
        Ok(method)
    }

    pub(crate) fn arguments(&self) -> impl Iterator<Item = &Argument> {
        self.parameters.iter().filter_map(|parameter| match parameter {
            Parameter::Argument(argument) => Some(&**argument),
            Parameter::Context(_) => None,
        })
    }

    fn check_stored_names(&self) -> syn::Result<()> {
        let mut seen = BTreeSet::new();
        for Argument { name, stored_name, .. } in self.arguments() {
            if !seen.insert(stored_name) {
                return Err(Error::new_spanned(name, format!("another argument is stored as `{stored_name}` too")));
            }
        }
        Ok(())
    }
}

impl Parameter {
    fn read(input: &PatType) -> syn::Result<Self> {
        if let Some(condition) = named(&input.attrs, &["cfg"]).first() {
            return Err(Error::new_spanned(condition, "put `#[cfg]` on the whole method, not on an argument"));
        }
        match ungrouped(&input.ty) {
            Type::Reference(reference) if is_context(&reference.elem) && reference.mutability.is_none() => {
                return Ok(Self::Context(input.ty.clone()));
            }
            Type::Reference(_) => {
                let text = "an argument is sent to another node, so it must be owned, such as a `String` or a `Vec`; \
                            only `&Context` and `&ActorContext` are borrowed";
                return Err(Error::new_spanned(&input.ty, text));
            }
            Type::ImplTrait(_) => return Err(Error::new_spanned(&input.ty, "a request cannot be generic")),
            _ if last_segment(&input.ty).is_some_and(|segment| segment.ident == "ActorContext") => {
                return Err(Error::new_spanned(&input.ty, "the context is borrowed: write `&ActorContext`"));
            }
            _ => {}
        }
        let Pat::Ident(pattern) = &*input.pat else {
            return Err(Error::new_spanned(&input.pat, "an argument needs a plain name, because that is stored"));
        };
        // An argument that falls out of use gets an underscore, which must not change what is stored.
        let plain_name = pattern.ident.unraw().to_string().trim_start_matches('_').to_owned();
        Ok(Self::Argument(Box::new(Argument {
            name: pattern.ident.clone(),
            stored_name: stored_name(&input.attrs)?.unwrap_or(plain_name),
            value_type: (*input.ty).clone(),
            serde: named(&input.attrs, &["serde"]),
        })))
    }
}

/// Removes the attributes of a request that only this crate knows.
pub(crate) fn remove_own_attributes(function: &mut ImplItemFn) {
    function.attrs.retain(|attribute| !attribute.path().is_ident(STORED_AS));
    for input in &mut function.sig.inputs {
        if let FnArg::Typed(input) = input {
            input
                .attrs
                .retain(|attribute| !attribute.path().is_ident(STORED_AS) && !attribute.path().is_ident("serde"));
        }
    }
}

/// Returns the attributes that have one of these names.
pub(crate) fn named(attributes: &[Attribute], names: &[&str]) -> Vec<Attribute> {
    let is_named = |attribute: &&Attribute| names.iter().any(|name| attribute.path().is_ident(name));
    attributes.iter().filter(is_named).cloned().collect()
}

fn check_signature(signature: &Signature) -> syn::Result<()> {
    let Some(receiver) = signature.receiver() else {
        let text = "every `async fn` of this block is a request, and needs `&self` or `&mut self`; \
                    move other async functions to another `impl` block";
        return Err(Error::new_spanned(&signature.ident, text));
    };
    if !borrows(receiver) {
        return Err(Error::new_spanned(receiver, "a request borrows its actor: write `&self` or `&mut self`"));
    }
    if !signature.generics.params.is_empty() {
        return Err(Error::new_spanned(&signature.generics, "a request cannot be generic"));
    }
    if let Safety::Unsafe(keyword) = signature.safety {
        return Err(Error::new_spanned(keyword, "a request cannot be `unsafe`"));
    }
    Ok(())
}

fn borrows(receiver: &Receiver) -> bool {
    match &receiver.kind {
        ReceiverKind::Reference(..) => true,
        ReceiverKind::Typed(_, written) => matches!(**written, Type::Reference(_)),
        _ => false,
    }
}

/// Accepts an import under another name too, such as `DurableContext`.
fn is_context(written: &Type) -> bool {
    last_segment(written).is_some_and(|segment| segment.ident.to_string().ends_with("Context"))
}

fn stored_name(attributes: &[Attribute]) -> syn::Result<Option<String>> {
    let attributes = named(attributes, &[STORED_AS]);
    let attribute = match &attributes[..] {
        [] => return Ok(None),
        [attribute] => attribute,
        [_, second, ..] => return Err(Error::new_spanned(second, "there can be only one stored name")),
    };
    let mut name = None;
    if let Meta::NameValue(pair) = &attribute.meta {
        name = syn::parse2::<LitStr>(quote::ToTokens::to_token_stream(&pair.value)).ok();
    }
    match name.map(|name| name.value()) {
        Some(name) if !name.is_empty() && name != ERROR_NAME => Ok(Some(name)),
        _ => Err(Error::new_spanned(attribute, "expected `#[stored_as = \"former_name\"]`")),
    }
}

/// Writes the actor's type in place of `Self`.
struct ReplaceSelf<'a>(&'a Type);

impl VisitMut for ReplaceSelf<'_> {
    fn visit_path_mut(&mut self, path: &mut syn::Path) {
        visit_mut::visit_path_mut(self, path);
        let Type::Path(actor) = ungrouped(self.0) else { return };
        if path.segments.first().is_some_and(|segment| segment.ident == "Self") {
            let mut replaced = actor.path.clone();
            replaced.segments.extend(path.segments.iter().skip(1).cloned());
            *path = replaced;
        }
    }
}

//! Reads the `impl` block of an actor.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Error, Ident, ImplItem, ImplItemConst, ImplItemFn, ItemImpl, Type, parse_quote};

use crate::{
    method::{Method, named, remove_own_attributes},
    options::{Kind, Options},
    returns::last_segment,
};

const SUMMARY: &str = "summary";

pub(crate) struct Block {
    pub(crate) kind: Kind,
    pub(crate) options: Options,
    pub(crate) actor: Type,
    /// The last part of the type's path.
    pub(crate) actor_name: Ident,
    pub(crate) methods: Vec<Method>,
    /// All of them are passed on to the trait, so this crate needs no list of the trait's constants.
    pub(crate) constants: Vec<ImplItemConst>,
    /// `migrate` of a durable actor, or `merge` of one in memory.
    pub(crate) hook: Option<ImplItemFn>,
    /// The method with `#[summary]`.
    pub(crate) summary: Option<ImplItemFn>,
    /// Whether the user has taken the name `at`.
    pub(crate) defines_at: bool,
}

impl Block {
    /// Reads `item`, and makes it valid without the attribute. A method with a mistake is left out.
    pub(crate) fn read(
        kind: Kind,
        arguments: TokenStream,
        item: &mut ItemImpl,
        errors: &mut Vec<Error>,
    ) -> Option<Self> {
        let written = item.clone();
        for member in &mut item.items {
            let ImplItem::Fn(function) = member else { continue };
            function.attrs.retain(|attribute| !attribute.path().is_ident(SUMMARY));
            if function.sig.asyncness.is_some() {
                remove_own_attributes(function);
                // `async` marks a request, even if that awaits nothing.
                function.attrs.push(parse_quote!(#[allow(clippy::unused_async, clippy::unused_async_trait_impl)]));
            }
        }
        let mut block = match Self::empty(kind, arguments, &written) {
            Ok(block) => block,
            Err(error) => {
                errors.push(error);
                return None;
            }
        };
        for member in written.items {
            errors.extend(block.add(member).err());
        }
        Some(block)
    }

    fn empty(kind: Kind, arguments: TokenStream, item: &ItemImpl) -> syn::Result<Self> {
        if let Some((path, _)) = &item.trait_ {
            return Err(Error::new_spanned(path, "this attribute belongs on `impl Type`, not on that of a trait"));
        }
        if !item.generics.params.is_empty() {
            return Err(Error::new_spanned(&item.generics, "an actor type has one name, so it cannot be generic"));
        }
        let Some(segment) = last_segment(&item.self_ty) else {
            return Err(Error::new_spanned(&item.self_ty, "expected the name of a struct or an enum"));
        };
        Ok(Self {
            kind,
            options: Options::parse(kind, arguments)?,
            actor: (*item.self_ty).clone(),
            actor_name: segment.ident.clone(),
            methods: Vec::new(),
            constants: Vec::new(),
            hook: None,
            summary: None,
            defines_at: false,
        })
    }

    fn add(&mut self, member: ImplItem) -> syn::Result<()> {
        match member {
            ImplItem::Const(constant) if constant.ident == "NAME" => {
                return Err(Error::new_spanned(constant.ident, "the name belongs in the attribute: `name = \"..\"`"));
            }
            ImplItem::Const(constant) => self.constants.push(constant),
            ImplItem::Fn(function) => return self.add_function(function),
            _ => {}
        }
        Ok(())
    }

    fn add_function(&mut self, function: ImplItemFn) -> syn::Result<()> {
        let name = &function.sig.ident;
        self.defines_at |= name == "at";
        if !named(&function.attrs, &[SUMMARY]).is_empty() {
            return self.add_summary(function);
        }
        if function.sig.asyncness.is_some() {
            return self.add_method(Method::read(&function, &self.actor)?);
        }
        if function.sig.receiver().is_some() {
            return Ok(());
        }
        match (name.to_string().as_str(), self.kind) {
            ("migrate", Kind::Durable) | ("merge", Kind::InMemory) => self.hook = Some(function),
            ("migrate", Kind::InMemory) => {
                return Err(Error::new_spanned(name, "only a durable actor has stored states to migrate"));
            }
            _ => {}
        }
        Ok(())
    }

    fn add_summary(&mut self, function: ImplItemFn) -> syn::Result<()> {
        let signature = &function.sig;
        let mistake = if self.kind != Kind::Durable {
            "only a durable actor has a summary"
        } else if self.summary.is_some() {
            "an actor type has only one summary"
        } else if signature.asyncness.is_some() || signature.receiver().is_none() || signature.inputs.len() > 1 {
            "a summary is a plain method, as in `fn summary(&self) -> impl Serialize`"
        } else {
            self.summary = Some(function);
            return Ok(());
        };
        Err(Error::new_spanned(&signature.ident, mistake))
    }

    fn add_method(&mut self, method: Method) -> syn::Result<()> {
        // The compiler reports two methods of one name, unless `#[cfg]` removes one.
        let is_rival = |other: &Method| other.stored_name == method.stored_name && other.name != method.name;
        if let Some(rival) = self.methods.iter().find(|other| is_rival(other)) {
            let text = format!("`{}` is stored as `{}` too", rival.name, method.stored_name);
            return Err(Error::new_spanned(&method.name, text));
        }
        self.methods.push(method);
        Ok(())
    }

    pub(crate) fn handle_name(&self) -> Ident {
        self.options.handle.clone().unwrap_or_else(|| self.name_with("Handle"))
    }

    /// Returns the name of a generated type, such as `AccountHandle`.
    pub(crate) fn name_with(&self, suffix: &str) -> Ident {
        format_ident!("{}{suffix}", self.actor_name, span = crate::generated_at(self.actor_name.span()))
    }

    /// Returns the path of the library's module for generated code.
    pub(crate) fn support(&self) -> TokenStream {
        let library = &self.options.library;
        quote!(#library::methods::__private)
    }
}

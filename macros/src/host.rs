//! Writes what an actor's host needs: the enums of requests and replies, and the trait with the dispatch.
//!
//! The enums define what is stored. The documentation of `durable` specifies that, and `tests/embed/methods/stored.rs` pins it.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;

use crate::{
    block::Block,
    generated_at, local,
    method::{Argument, ERROR_NAME, Method, Parameter, named},
    options::Kind,
};

const ALIAS: &str = "this `Result` would be a plain reply, so its `Err` would not be a refusal or a failure; \
                     write `Result<T, E>`, `anyhow::Result<T>` or `anyhow::Result<Result<T, E>>` without an alias";

pub(crate) fn generate(block: &Block) -> TokenStream {
    let support = block.support();
    let serde = format!("{support}::serde");
    let requests = block.methods.iter().map(request_variant);
    let replies = block.methods.iter().map(reply_variant);
    let checks = block.methods.iter().map(|method| check_types(block, method));
    let error = local("error");
    let implementation = match block.kind {
        Kind::InMemory => in_memory(block),
        Kind::Durable => durable(block),
    };
    quote! {
        #(#checks)*

        #[derive(#support::serde::Serialize, #support::serde::Deserialize)]
        #[serde(crate = #serde)]
        #[doc(hidden)]
        pub enum __Request { #(#requests)* }

        #[derive(#support::serde::Serialize, #support::serde::Deserialize)]
        #[serde(crate = #serde)]
        #[doc(hidden)]
        pub enum __Reply {
            #(#replies)*
            #[serde(rename = #ERROR_NAME)]
            __Error(#support::MethodError),
        }

        impl #support::Reply for __Reply {
            fn of_error(#error: #support::MethodError) -> Self {
                Self::__Error(#error)
            }

            fn error(&self) -> ::core::option::Option<&#support::MethodError> {
                match self {
                    Self::__Error(#error) => ::core::option::Option::Some(#error),
                    #[allow(unreachable_patterns)]
                    _ => ::core::option::Option::None,
                }
            }
        }

        #implementation
    }
}

/// A variant has braces even without arguments, so that it can gain one.
fn request_variant(method: &Method) -> TokenStream {
    let Method { name, stored_name, conditions, .. } = method;
    let fields = method.arguments().map(request_field);
    let name = variant_name(name);
    quote!(#(#conditions)* #[serde(rename = #stored_name)] #name { #(#fields)* },)
}

fn request_field(argument: &Argument) -> TokenStream {
    let Argument { name, stored_name, value_type, serde } = argument;
    quote!(#[serde(rename = #stored_name)] #(#serde)* #name: #value_type,)
}

fn reply_variant(method: &Method) -> TokenStream {
    let Method { name, stored_name, conditions, returns, .. } = method;
    let reply = &returns.reply;
    let name = variant_name(name);
    quote!(#(#conditions)* #[serde(rename = #stored_name)] #name(#reply),)
}

/// Returns the name of a method's variant in both enums.
pub(crate) fn variant_name(method: &Ident) -> Ident {
    let mut name = method.clone();
    name.set_span(generated_at(method.span()));
    name
}

/// Makes the compiler confirm that all types of a method can be sent, and that the reply is no `Result`.
fn check_types(block: &Block, method: &Method) -> TokenStream {
    let support = block.support();
    let conditions = &method.conditions;
    let reply = &method.returns.reply;
    let arguments = method.arguments().map(|argument| &argument.value_type);
    let types = arguments.chain([reply]).chain(&method.returns.refusal);
    quote_spanned! {generated_at(reply.span())=>
        #(#conditions)*
        const _: () = {
            #(#support::assert_travels::<#types>();)*
        };

        #(#conditions)*
        const _: () = {
            #[allow(unused_imports)]
            use #support::OtherType as _;
            ::core::assert!(!#support::TypeOf::<#reply>::IS_RESULT, #ALIAS);
        };
    }
}

fn durable(block: &Block) -> TokenStream {
    let Block { actor, options, .. } = block;
    let library = &options.library;
    let support = block.support();
    let common = common_members(block);
    let context = local("context");
    let dispatch = dispatch(block);
    let request = local("request");
    let reply = local("reply");
    let migrate = block.hook.as_ref().map(|hook| {
        let conditions = named(&hook.attrs, &["cfg"]);
        quote_spanned! {generated_at(hook.sig.ident.span())=>
            #(#conditions)*
            fn migrate(old: &#library::durable_actors::OldState) -> #support::anyhow::Result<Self> {
                <#actor>::migrate(old)
            }
        }
    });
    let summary = block.summary.as_ref().map(|method| {
        let conditions = named(&method.attrs, &["cfg"]);
        let name = &method.sig.ident;
        let state = local("state");
        quote_spanned! {generated_at(name.span())=>
            #(#conditions)*
            const SUMMARY: ::core::option::Option<fn(&Self) -> #library::durable_actors::Summary> =
                ::core::option::Option::Some(|#state| #library::durable_actors::Summary::of(&<#actor>::#name(#state)));
        }
    });
    quote! {
        impl #library::Durable for #actor {
            #common
            #summary
            type Reply = __Reply;

            #[allow(unreachable_code)]
            async fn handle(
                &mut self,
                #request: __Request,
                #context: &#library::durable_actors::Context,
            ) -> #support::anyhow::Result<__Reply> {
                let #reply: __Reply = #dispatch;
                #support::settle(#support::Reply::error(&#reply), #context)?;
                ::core::result::Result::Ok(#reply)
            }

            #migrate
        }
    }
}

fn in_memory(block: &Block) -> TokenStream {
    let Block { actor, options, .. } = block;
    let library = &options.library;
    let support = block.support();
    let common = common_members(block);
    let context = local("context");
    let dispatch = dispatch(block);
    let request = local("request");
    let handoff = if options.hands_over { quote!(WithState) } else { quote!(WithoutState) };
    let handoff = relocated(quote!(#support::#handoff), actor.span());
    let merge = block.hook.as_ref().map(|hook| {
        let conditions = named(&hook.attrs, &["cfg"]);
        quote_spanned! {generated_at(hook.sig.ident.span())=>
            #(#conditions)*
            fn merge(newer: Self, older: Self) -> ::core::option::Option<Self> {
                <#actor>::merge(newer, older)
            }
        }
    });
    quote! {
        impl #library::methods::InMemory for #actor {
            #common
            type Reply = __Reply;
            type Handoff = #handoff;

            #[allow(unreachable_code)]
            async fn handle(
                &mut self,
                #request: __Request,
                #context: &#library::ActorContext,
            ) -> #support::anyhow::Result<__Reply> {
                ::core::result::Result::Ok(#dispatch)
            }

            #merge
        }
    }
}

/// Makes an error about a path point at the user's code.
fn relocated(path: TokenStream, span: Span) -> TokenStream {
    let mut tokens = TokenStream::new();
    for mut token in path {
        token.set_span(token.span().located_at(span));
        tokens.extend([token]);
    }
    tokens
}

/// Returns the members that both traits have. A constant also stays in the block, so that methods can use it without an import.
fn common_members(block: &Block) -> TokenStream {
    let actor = &block.actor;
    let name = &block.options.name;
    let id = &block.options.id;
    let constants = block.constants.iter().map(|constant| {
        let syn::ImplItemConst { const_token, ident, ty, semi_token, .. } = constant;
        let conditions = named(&constant.attrs, &["cfg"]);
        quote!(#(#conditions)* #const_token #ident: #ty = <#actor>::#ident #semi_token)
    });
    let plain = plain_checks(block);
    quote! {
        const NAME: &'static str = #name;
        #(#constants)*
        type Id = #id;
        type Request = __Request;
        #plain
    }
}

/// Writes the functions that tell which requests and replies have only numbers, strings and bytes.
fn plain_checks(block: &Block) -> TokenStream {
    let support = block.support();
    let value = local("value");
    let requests = block.methods.iter().filter_map(|method| plain_request_arm(block, method));
    let replies = block.methods.iter().map(|Method { name, conditions, .. }| {
        let variant = variant_name(name);
        quote!(#(#conditions)* __Reply::#variant(#value) => #support::Plain::of(#value),)
    });
    quote! {
        fn plain_request(#value: &__Request) -> ::core::option::Option<#support::Plain> {
            match #value {
                #(#requests)*
                #[allow(unreachable_patterns)]
                _ => ::core::option::Option::None,
            }
        }

        fn plain_reply(#value: &__Reply) -> ::core::option::Option<#support::Plain> {
            match #value {
                #(#replies)*
                __Reply::__Error(_) => ::core::option::Option::None,
            }
        }
    }
}

/// Returns `None` for a method whose arguments have serde attributes, because those may change a value of any type.
fn plain_request_arm(block: &Block, method: &Method) -> Option<TokenStream> {
    if method.arguments().any(|argument| !argument.serde.is_empty()) {
        return None;
    }
    let support = block.support();
    let conditions = &method.conditions;
    let variant = variant_name(&method.name);
    let fields = Vec::from_iter(method.arguments().map(|argument| &argument.name));
    let values = Vec::from_iter((0..fields.len()).map(|place| local(&format!("argument_{place}"))));
    Some(quote! {
        #(#conditions)*
        __Request::#variant { #(#fields: #values),* } => {
            ::core::option::Option::Some(<#support::Plain as ::core::default::Default>::default() #(+ #support::Plain::of(#values)?)*)
        }
    })
}

fn dispatch(block: &Block) -> TokenStream {
    let request = local("request");
    let arms = block.methods.iter().map(|method| dispatch_arm(block, method));
    quote!(match #request { #(#arms)* })
}

/// Calls one method, and turns what it returns into a reply.
fn dispatch_arm(block: &Block, method: &Method) -> TokenStream {
    let Method { name, conditions, returns, .. } = method;
    let actor = &block.actor;
    let support = block.support();
    let variant = variant_name(name);
    let mut fields = Vec::new();
    let mut values = Vec::new();
    for (place, parameter) in method.parameters.iter().enumerate() {
        match parameter {
            Parameter::Context(written) => {
                let context = local("context");
                values.push(Ident::new(&context.to_string(), context.span().located_at(written.span())));
            }
            Parameter::Argument(argument) => {
                let field = &argument.name;
                let value = local(&format!("argument_{place}"));
                fields.push(quote!(#field: #value));
                values.push(value);
            }
        }
    }
    let mut returned = quote!(<#actor>::#name(self, #(#values),*).await);
    if let Some(whole) = &returns.fallible {
        let passed_on = returns.refusal.as_ref().map(|refusal| refusal_in_error(block, refusal));
        returned = quote_spanned! {generated_at(whole.span())=>
            <#whole as #support::CanFail>::into_anyhow(#returned) #passed_on ?
        };
    }
    let reply = match &returns.refusal {
        None => quote!(__Reply::#variant(#returned)),
        Some(refusal) => {
            let reply = &returns.reply;
            quote_spanned! {generated_at(refusal.span())=>
                #support::reply_of::<#reply, #refusal, _>(#returned, __Reply::#variant)?
            }
        }
    };
    quote!(#(#conditions)* __Request::#variant { #(#fields),* } => #reply,)
}

/// Generates the call that turns an error back into a refusal, if `?` had converted that refusal into the error.
fn refusal_in_error(block: &Block, refusal: &syn::Type) -> TokenStream {
    let support = block.support();
    let error = local("error");
    quote! {
        .or_else(|#error| {
            #[allow(unused_imports)]
            use #support::OtherType as _;
            #support::TypeOf::<#refusal>::refusal_in(#error).map(::core::result::Result::Err)
        })
    }
}

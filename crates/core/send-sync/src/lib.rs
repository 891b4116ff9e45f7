//! A derive macro that shortens the build of code that uses a large struct in many futures.
//!
//! Whenever a future must be `Send`, the compiler visits every type inside every struct that the
//! future holds. That adds seconds to the build of a crate with many handlers. With this macro, the
//! fields of a struct are checked only where it is defined.
//! docs/adr/0042-compile-generic-code-once.md says where it is worth using.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Data, DeriveInput, Error, parse_macro_input};

/// Checks that every field of a struct is `Send` and `Sync`, and implements both traits for it.
///
/// The macro generates `unsafe impl`, which the `unsafe_code` lint does not report. Enums and
/// generic structs are not supported.
///
/// ```
/// #[derive(tribune_send_sync::SendSync)]
/// struct Node {
///     port: u16,
///     name: std::sync::Arc<str>,
/// }
/// ```
///
/// The struct does not compile if a field is not `Send`:
///
/// ```compile_fail
/// #[derive(tribune_send_sync::SendSync)]
/// struct Node {
///     port: u16,
///     name: std::sync::MutexGuard<'static, String>,
/// }
/// ```
///
/// The struct also fails to compile if a field is not `Sync`:
///
/// ```compile_fail
/// #[derive(tribune_send_sync::SendSync)]
/// struct Node {
///     port: u16,
///     name: std::cell::RefCell<String>,
/// }
/// ```
#[proc_macro_derive(SendSync)]
pub fn derive_send_sync(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    expand(&input)
        .unwrap_or_else(Error::into_compile_error)
        .into()
}

fn expand(input: &DeriveInput) -> syn::Result<TokenStream> {
    let name = &input.ident;
    let Data::Struct(data) = &input.data else {
        return Err(Error::new_spanned(name, "`SendSync` supports only structs"));
    };
    if !input.generics.params.is_empty() {
        return Err(Error::new_spanned(
            name,
            "`SendSync` does not support generic parameters",
        ));
    }

    // `members` and `bindings` form a pattern such as `Node { port: field_0, name: field_1 }`.
    let members = data.fields.members();
    let bindings: Vec<_> = (0..data.fields.len())
        .map(|index| format_ident!("field_{index}"))
        .collect();

    // The explicit impls save build time, because the compiler need not inspect the fields wherever
    // the struct must be `Send` or `Sync`.
    //
    // SAFETY: `check_fields` is never called, but it compiles only if every field is `Send` and
    // `Sync`. So the impls claim nothing that the compiler would not infer. The pattern has no
    // `..`, so it cannot miss a field.
    Ok(quote! {
        const _: () = {
            fn require_send_sync<T: ::core::marker::Send + ::core::marker::Sync>(_: &T) {}

            fn check_fields(#name { #(#members: #bindings),* }: &#name) {
                #(require_send_sync(#bindings);)*
            }

            unsafe impl ::core::marker::Send for #name {}
            unsafe impl ::core::marker::Sync for #name {}
        };
    })
}

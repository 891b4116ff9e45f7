//! Every public path, signature, field, variant and trait implementation, from rustdoc's JSON.
//! Nothing calls this code, so the compiler checks its types and generates nothing for it.
//!
//! Each function forwards to one of the client, with the signature that callers rely on. New items
//! and looser bounds still compile. There are no glob imports, so new names cannot collide.

#![allow(dead_code, unused_variables)]

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The type has these traits. Generic parameters come first, in brackets.
macro_rules! implements {
    ([$($generics:tt)*] $type:ty => $($bounds:tt)+) => {
        const _: () = {
            fn check<$($generics)*>(value: $type) -> impl $($bounds)+ {
                value
            }
        };
    };
    ($type:ty => $($bounds:tt)+) => { implements! { [] $type => $($bounds)+ } };
}

/// The struct has at least these fields, and a program can move them out.
macro_rules! some_fields {
    ($($path:ident)::+ $(<$generic:ident>)? => $($field:ident: $type:ty),*) => {
        const _: () = {
            fn check<$($generic)?>(value: $($path)::+<$($generic)?>) -> ($($type,)*) {
                // The variable prevents coercions.
                let fields = ($(value.$field,)*);
                fields
            }
        };
    };
}

/// A literal of the struct has exactly these fields.
macro_rules! all_fields {
    ($($path:ident)::+ $(<$generic:ident>)? => $($field:ident: $type:ty),*) => {
        some_fields! { $($path)::+ $(<$generic>)? => $($field: $type),* }
        const _: () = {
            fn check<$($generic)?>(value: $($path)::+<$($generic)?>) {
                let $($path)::+ { $($field: _),* } = value;
            }
        };
    };
}

/// The enum has at least these variants, each with exactly these fields.
macro_rules! some_variants {
    ($enum:ty => $($name:ident $(($($item:ty),*))? $({ $($field:ident: $type:ty),* })?),*) => {
        const _: () = {
            type Enum = $enum;
            $(const _: () = {
                fn check($(value: Enum, $($field: $type),*)?) -> Enum {
                    $(let _: fn($($item),*) -> Enum = Enum::$name;)?
                    $(if let Enum::$name { $($field),* } = value {
                        $(let _: *const $type = &raw const $field;)*
                    })?
                    Enum::$name $(($(super::any::<$item>()),*))? $({ $($field),* })?
                }
            };)*
        };
    };
}

/// A match on these variants is exhaustive.
macro_rules! all_variants {
    ($enum:ty => $($name:ident $(($($items:tt)*))? $({ $($fields:tt)* })?),*) => {
        some_variants! { $enum => $($name $(($($items)*))? $({ $($fields)* })?),* }
        const _: () = {
            type Enum = $enum;
            fn check(value: Enum) {
                let ($(Enum::$name { .. })|*) = value;
            }
        };
    };
}

/// Both paths name one type.
macro_rules! same_type {
    ($alias:ty => $type:ty) => {
        const _: Option<$alias> = None::<$type>;
    };
}

mod api_access;
mod api_agent;
mod api_catalog;
mod api_formats;
mod api_kv;
mod api_messages;
mod api_operator;
mod api_reports;
mod api_service;
mod client;
mod client_cluster;
mod client_data;
mod client_errors;
mod reexports;

trait Auto: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe {}
impl<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe> Auto for T {}

trait Data: Clone + Debug + PartialEq {}
impl<T: Clone + Debug + PartialEq> Data for T {}

trait Json: Serialize + DeserializeOwned {}
impl<T: Serialize + DeserializeOwned> Json for T {}

fn any<T>() -> T {
    unreachable!("this module is only type-checked")
}

//! The caller's roles and claims.

#[cfg(target_family = "wasm")]
use self::bindings::{claims, roles};
#[cfg(not(target_family = "wasm"))]
use crate::testing::{claims, roles};

#[cfg(target_family = "wasm")]
mod bindings {
    wit_bindgen::generate!({
        path: "wit",
        generate_all,
        inline: "package statehouse:rust;
            world profile-only { import statehouse:machine/profile@0.1.0; }",
        world: "statehouse:rust/profile-only",
        // The helper is a static, which would change the bytes of components that do not use this import.
        disable_custom_section_link_helpers: true,
    });

    // These two share their object file with the section that describes the import, so the linker keeps it.
    #[inline(never)]
    pub fn roles() -> Vec<String> {
        statehouse::machine::profile::roles()
    }

    #[inline(never)]
    pub fn claims() -> String {
        statehouse::machine::profile::claims()
    }
}

macro_rules! profile_methods {
    ($context:ty) => {
        impl $context {
            /// The names of the caller's roles, sorted. The end of a lease, a timer and a reply have none.
            pub fn roles(&self) -> Vec<String> {
                roles()
            }

            /// The claims of an end user's token that the operator has listed, as a JSON object. It is `{}`
            /// for all other callers.
            pub fn claims(&self) -> String {
                claims()
            }
        }
    };
}

profile_methods!(crate::Change<'_>);
profile_methods!(crate::View<'_>);
#[cfg(feature = "typed")]
profile_methods!(crate::typed::View<'_>);

#[cfg(feature = "typed")]
impl crate::typed::View<'_> {
    /// One of the [claims](Self::claims): `ctx.claim::<String>("email")`. `None` if it is absent or null.
    ///
    /// # Panics
    /// If the claim has another type.
    pub fn claim<T: statehouse_codec::Type>(&self, name: &str) -> Option<T> {
        use statehouse_codec::{Mode, Reader};

        let (json, mut found) = (claims(), None);
        let read = Reader::new(json.as_bytes(), Mode::Lenient).and_then(|mut reader| {
            reader.map(&"an object", &mut |reader, key| {
                if key != name {
                    return reader.skip();
                }
                if !reader.take_word("null") {
                    found = Some(T::read(reader)?);
                }
                Ok(())
            })
        });
        read.unwrap_or_else(|error| panic!("cannot read the claim {name:?}: {error}"));
        found
    }
}

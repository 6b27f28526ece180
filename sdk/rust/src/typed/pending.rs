//! Holds the refusal with which a call will end. WebAssembly cannot unwind, so its function first runs on.
//!
//! The function may then panic, for example for lack of a row. Such a crash names the refusal as its cause.

use crate::Refusal;

#[cfg(target_family = "wasm")]
type PanicHook = Box<dyn Fn(&std::panic::PanicHookInfo) + Send + Sync>;

pub(super) struct PendingRefusal {
    pub refusal: Refusal,
    #[cfg(target_family = "wasm")]
    former_hook: Option<PanicHook>,
}

impl PendingRefusal {
    pub fn new(refusal: Refusal) -> PendingRefusal {
        PendingRefusal {
            #[cfg(target_family = "wasm")]
            former_hook: Some(replace_hook(cause(&refusal))),
            refusal,
        }
    }
}

fn cause(refusal: &Refusal) -> String {
    format!("the call was about to be {refusal}")
}

/// Adds a cause to the log line of a panic, and returns the former hook.
#[cfg(target_family = "wasm")]
fn replace_hook(cause: String) -> PanicHook {
    use crate::host::Host;

    /// A quarter of the contract's limit on a line.
    const PART_BYTES_MAX: usize = 1 << 10;
    let former = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let panic = panic.to_string();
        let [panic, cause] = [&panic, &cause].map(|text| &text[..text.floor_char_boundary(PART_BYTES_MAX)]);
        crate::component::Imports.log(crate::LogLevel::Error, &format!("{panic} ({cause})"));
    }));
    former
}

impl Drop for PendingRefusal {
    fn drop(&mut self) {
        #[cfg(target_family = "wasm")]
        self.former_hook.take().into_iter().for_each(std::panic::set_hook);
        #[cfg(not(target_family = "wasm"))]
        if std::thread::panicking() {
            eprintln!("{}", cause(&self.refusal));
        }
    }
}

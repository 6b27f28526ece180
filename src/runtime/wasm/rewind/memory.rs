//! Returns one linear memory to the content of its template, by copying back the pages that calls write.
//!
//! The list of those pages soon settles, because calls write to the same few. It is read anew only after a
//! page fault, and forgotten now and then, so that one large call does not make all later ones slow.

use std::io;
use std::ops::Range;

use rustix::param::page_size;

use super::pages::{self, Mapping};
use crate::wasm::engine::KEPT_BYTES_MAX;

/// The list is forgotten after this many copied pages. Learning it again costs about a hundredth of that.
pub(super) const COPIED_PAGES_MAX: usize = 100_000;

/// The memory of an instance, with the same memory of the template.
pub(super) struct RewoundMemory {
    own: Mapping,
    template: Mapping,
    /// The private pages. No other page can differ from the template.
    runs: Vec<Range<usize>>,
    copied_pages: usize,
}

impl RewoundMemory {
    /// # Safety
    /// Both mappings must have the same size, and must outlive the result. Nothing may write to the template.
    /// Nothing may refer to the bytes of `own` during [`rewind`](Self::rewind).
    pub unsafe fn new(own: Mapping, template: Mapping) -> io::Result<RewoundMemory> {
        own.forbid_huge_pages()?;
        Ok(RewoundMemory { own, template, runs: Vec::new(), copied_pages: 0 })
    }

    /// `may_have_faulted`: whether a page may have become private since the last rewind.
    pub fn rewind(&mut self, may_have_faulted: bool) -> io::Result<()> {
        if may_have_faulted {
            self.runs = self.own.private_runs()?;
        }
        if self.private_bytes() > KEPT_BYTES_MAX {
            return self.forget();
        }

        self.copy(&self.runs);
        self.copied_pages += self.private_bytes() / page_size();
        let is_due = self.copied_pages >= COPIED_PAGES_MAX;
        if is_due || cfg!(debug_assertions) {
            self.check_nothing_was_missed()?;
        }
        if is_due { self.forget() } else { Ok(()) }
    }

    /// The bytes that the memory does not share with its module.
    pub fn private_bytes(&self) -> usize {
        self.runs.iter().map(Range::len).sum()
    }

    fn check_nothing_was_missed(&self) -> io::Result<()> {
        if self.own.private_runs()?.iter().any(|run| self.differs(run)) {
            pages::distrust();
            return Err(io::Error::other("a write has gone unnoticed"));
        }
        Ok(())
    }

    /// Frees the private pages, except those that the instantiation has written.
    fn forget(&mut self) -> io::Result<()> {
        let page_bytes = page_size();
        self.discard()?;
        let starts = self.runs.iter().flat_map(|run| run.clone().step_by(page_bytes));
        let pages = starts.map(|start| start..start + page_bytes);
        let initialized = Vec::from_iter(pages.filter(|page| self.differs(page)));

        // The comparison has mapped pages of zeros, which would be listed again.
        self.discard()?;
        self.copy(&initialized);
        self.runs = self.own.private_runs()?;
        self.copied_pages = 0;
        Ok(())
    }

    fn discard(&self) -> io::Result<()> {
        // SAFETY: the caller of `new` has promised that nothing refers to the bytes now.
        unsafe { self.own.discard() }
    }

    fn copy(&self, runs: &[Range<usize>]) {
        for run in runs {
            let original = self.template.start().wrapping_add(run.start);
            // SAFETY: a run lies within both mappings, of which the caller of `new` has promised the rest.
            unsafe { self.own.start().add(run.start).copy_from_nonoverlapping(original, run.len()) };
        }
    }

    fn differs(&self, run: &Range<usize>) -> bool {
        // SAFETY: as in `copy`.
        let bytes = |of: Mapping| unsafe { std::slice::from_raw_parts(of.start().add(run.start), run.len()) };
        bytes(self.own) != bytes(self.template)
    }
}

#[cfg(test)]
impl RewoundMemory {
    /// Compares the whole memory with the template, and leaves the unlisted pages as absent as they were.
    pub fn assert_pristine(&self) {
        assert!(!self.differs(&(0..self.own.bytes)), "a rewound memory differs from its template");
        let starts = [0].into_iter().chain(self.runs.iter().map(|run| run.end));
        let ends = self.runs.iter().map(|run| run.start).chain([self.own.bytes]);
        for (start, end) in starts.zip(ends) {
            // SAFETY: the pages are part of the own mapping, and equal its content.
            unsafe { Mapping { address: self.own.address + start, bytes: end - start }.discard() }.unwrap();
        }
    }

    pub fn mapping(&self) -> Mapping {
        self.own
    }
}

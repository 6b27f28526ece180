//! Reads a span of the store page by page, for loops over tables and indexes.

use std::collections::VecDeque;
use std::mem::take;
use std::rc::Rc;

use super::SharedView;
use super::journal::Unvisited;
use crate::Pair;

/// Rows in an iterator's first page. Pages then double, so that stopping early wastes little.
const FIRST_PAGE_ROWS: u32 = 16;
const PAGE_ROWS_MAX: u32 = 1_024;

/// The pairs of a span. Each step sees the store as it is then.
pub(super) struct Scan<'a> {
    pub view: &'a SharedView<'a>,
    /// The span of keys that has not been fetched.
    start: Vec<u8>,
    end: Vec<u8>,
    /// Fetched rows before and after that span, in ascending order.
    front: VecDeque<Pair>,
    back: VecDeque<Pair>,
    page_rows: u32,
    /// Set by the first step, except in a query.
    unvisited: Option<Rc<Unvisited>>,
}

impl<'a> Scan<'a> {
    pub fn new(view: &'a SharedView, start: Vec<u8>, end: Vec<u8>) -> Scan<'a> {
        let (front, back) = Default::default();
        Scan { view, start, end, front, back, page_rows: FIRST_PAGE_ROWS, unvisited: None }
    }

    /// Sets the size of the next page, for a caller that knows how many rows it needs.
    pub fn expect_rows(&mut self, rows: u32) {
        self.page_rows = rows.clamp(1, PAGE_ROWS_MAX);
    }

    pub fn next(&mut self) -> Option<Pair> {
        self.catch_up();
        if self.front.is_empty() {
            self.front = self.fetch(false).into();
        }
        self.front.pop_front().or_else(|| self.back.pop_front()).map(|pair| self.visit(pair, false))
    }

    pub fn next_back(&mut self) -> Option<Pair> {
        self.catch_up();
        if self.back.is_empty() {
            self.back = self.fetch(true).into_iter().rev().collect();
        }
        self.back.pop_back().or_else(|| self.front.pop_back()).map(|pair| self.visit(pair, true))
    }

    pub fn narrow(&mut self, start: Option<Vec<u8>>, end: Option<Vec<u8>>) {
        if let Some(unvisited) = self.unvisited.take() {
            self.drop_pages(&unvisited);
        }
        let is_inside = |(key, _): &Pair| {
            start.as_ref().is_none_or(|start| key >= start) && end.as_ref().is_none_or(|end| key < end)
        };
        self.front.retain(is_inside);
        self.back.retain(is_inside);
        self.start = start.filter(|start| *start > self.start).unwrap_or_else(|| take(&mut self.start));
        self.end = end.filter(|end| *end < self.end).unwrap_or_else(|| take(&mut self.end));
    }

    fn drop_pages(&mut self, unvisited: &Unvisited) {
        let keys = unvisited.keys.borrow();
        self.start.clone_from(&keys.start);
        self.end.clone_from(&keys.end);
        self.front.clear();
        self.back.clear();
        // A loop that writes ahead at each step would waste any longer page.
        self.page_rows = 1;
    }

    /// Begins a step. Drops the fetched rows if a key that the loop has not visited was written.
    fn catch_up(&mut self) {
        match (&self.unvisited, self.view.journal) {
            (Some(unvisited), _) if unvisited.is_stale.take() => self.drop_pages(&Rc::clone(unvisited)),
            (None, Some(journal)) => {
                self.unvisited = Some(journal.follow(self.start.clone()..self.end.clone()))
            }
            _ => {}
        }
    }

    /// Ends a step with this row.
    fn visit(&self, pair: Pair, backward: bool) -> Pair {
        if let Some(unvisited) = &self.unvisited {
            let mut keys = unvisited.keys.borrow_mut();
            if backward {
                keys.end.clone_from(&pair.0);
            } else {
                keys.start.clone_from(&pair.0);
                keys.start.push(0);
            }
        }
        pair
    }

    /// Fetches a page from one end of the span. A short page may be due to its size in bytes, so only an
    /// empty one ends the span.
    fn fetch(&mut self, backward: bool) -> Vec<Pair> {
        if self.start >= self.end {
            return Vec::new();
        }
        let page = self.view.map().scan(&self.start, Some(&self.end), self.page_rows, backward);
        self.page_rows = PAGE_ROWS_MAX.min(self.page_rows * 2);
        match page.last() {
            Some((key, _)) if backward => self.end.clone_from(key),
            Some((key, _)) => self.start = successor(key),
            None => self.end.clear(),
        }
        page
    }
}

/// The smallest key after `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

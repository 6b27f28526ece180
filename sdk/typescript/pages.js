// A growing list of live pages. Each page ends where the next begins, so no row is lost or repeated between them.

import { StatehouseError } from "./errors.js";
import { keepUnchanged } from "./sharing.js";

/** @import { LiveQuery } from "./live.js" */

/**
 * The live query of one page. The first cursor is empty.
 * @template R
 * @typedef {(cursor: string) => LiveQuery<{rows: R[], next?: string | undefined}>} PageQuery
 */

/**
 * `isLoading` holds until the first page has come, and after `loadMore` until the next one has.
 * @template R
 * @typedef {Readonly<{rows: readonly R[], hasMore: boolean, isLoading: boolean, isStale: boolean,
 *   error: StatehouseError | undefined}>} PagesState
 */

/**
 * Only the last page has an empty `through`.
 * @template R
 * @typedef {{after: string, through: string, query: ReturnType<PageQuery<R>>, hadRows: boolean, stop: () => void}} Page
 */

/** @type {PagesState<never>} */
export const NO_PAGES = Object.freeze({
  rows: [],
  hasMore: false,
  isLoading: true,
  isStale: false,
  error: undefined,
});

/** These errors say nothing against the rows that have been loaded. */
const PASSING = ["UNAVAILABLE", "LIMIT_REACHED", "OVERLOADED"];

/**
 * The rows of a query that answers with `rows` and `next`. It costs nothing while it has no listener.
 * @template R
 */
export class LivePages {
  /** @type {PagesState<R>} */
  state = NO_PAGES;
  #queryOf;
  #source;
  #generation = 0;
  /** @type {Page<R>[]} */
  #pages = [];
  /** @type {Set<() => void>} */
  #listeners = new Set();
  #wantsMore = false;
  #isUpdating = false;
  /** Counts the changes of pages since they last had all their rows. */
  #rounds = 0;
  /**
   * The states of the pages at the last update. One message notifies each page that it has changed.
   * @type {unknown[]}
   */
  #seen = [];
  /**
   * For each row of the pages, the equal object that is shown.
   * @type {Map<R, R>}
   */
  #shown = new Map();

  /** @param {PageQuery<R>} queryOf */
  constructor(queryOf) {
    this.#queryOf = queryOf;
    this.#source = queryOf("").source;
  }

  /**
   * Calls a listener with the present state and with each later one, until the returned function is called.
   * @type {(listener: (state: PagesState<R>) => void) => () => void}
   */
  subscribe = (listener) => {
    this.#update();
    const notify = () => listener(this.state);
    const stop = this.#source.onGeneration(() => this.#update());
    this.#listeners.add(notify);
    notify();
    return () => {
      stop();
      if (this.#listeners.delete(notify) && this.#listeners.size === 0) this.#clear();
    };
  };

  /** Adds a page, unless one is being loaded or none follows. */
  loadMore = () => {
    if (this.state.isLoading || !this.state.hasMore || this.state.error) return;
    [this.#wantsMore, this.#seen] = [true, []];
    this.#update();
  };

  #clear() {
    for (const page of this.#pages.splice(0)) page.stop();
    this.#shown.clear();
    [this.state, this.#wantsMore, this.#seen, this.#rounds] = [NO_PAGES, false, [], 0];
  }

  #update() {
    // A new page calls its listener at once.
    if (this.#isUpdating || this.#source.closed.aborted) return;
    const former = this.state;
    this.#isUpdating = true;
    try {
      if (this.#generation !== this.#source.generation) this.#clear();
      this.#generation = this.#source.generation;
      if (this.#pages.length === 0) this.#pages = [this.#open("", "")];
      while (this.#pages.some(({ query }, at) => query.state !== this.#seen[at])) this.#advance();
    } finally {
      this.#isUpdating = false;
    }
    if (this.state !== former) for (const notify of [...this.#listeners]) notify();
  }

  /** Takes the rows of all pages if they are complete, or else keeps the former ones. Then adjusts the pages. */
  #advance() {
    const pages = this.#pages;
    const states = pages.map(({ query }) => query.state);
    this.#seen = states;
    const errors = pages.flatMap((page) => errorOf(page) ?? []);
    const lasting = errors.find(({ reason }) => !PASSING.includes(reason));
    if (errors.length > 0) {
      const kept = lasting ? NO_PAGES : { ...this.state, isStale: true };
      this.state = { ...kept, isLoading: false, error: lasting ?? errors[0] };
      return;
    }
    const isStale = states.some((state) => state.isStale);
    const hasAnswers = states.every(({ value }) => value);
    if (hasAnswers && !pages.some((page) => page.through && nextOf(page))) {
      const rows = this.#keepRows(states.flatMap(({ value }) => value?.rows ?? []));
      const hasMore = pages.some(nextOf);
      this.#wantsMore &&= hasMore;
      this.#rounds = 0;
      this.state = { rows, hasMore, isLoading: this.#wantsMore, isStale, error: undefined };
    } else {
      const isLoading = this.state.isLoading || this.#wantsMore;
      this.state = { ...this.state, isLoading, isStale: isStale || this.#rounds > 1 };
    }
    if (hasAnswers) this.#adjust();
  }

  /**
   * Keeps the objects of rows that have moved to another page, as all do when their page is split.
   * @param {R[]} rows
   */
  #keepRows(rows) {
    const [shown, present] = [this.#shown, new Set(rows)];
    const gone = [...shown].filter(([row]) => !present.has(row));
    const added = rows.filter((row) => typeof row === "object" && !shown.has(row));
    const former = gone.map(([, object]) => object);
    const kept = keepUnchanged(former, added);
    for (const [row] of gone) shown.delete(row);
    for (const [at, row] of added.entries()) shown.set(row, kept[at] ?? row);
    return rows.map((row) => shown.get(row) ?? row);
  }

  /** Splits the pages that have overflowed or are to get a successor, and joins those that have become empty. */
  #adjust() {
    const former = this.#pages;
    /** @type {Page<R>[]} */
    const pages = [];
    let start = "";
    for (const page of former) {
      const { after, through, query } = page;
      const next = through || this.#wantsMore ? nextOf(page) : "";
      const hasRows = Boolean(query.state.value?.rows.length);
      // A query may filter its rows. Joining a page that was always empty could undo a split without end.
      if (through && !next && !hasRows && page.hadRows) continue;
      page.hadRows ||= hasRows;
      if (next) pages.push(this.#open(start, next), this.#open(next, through));
      else pages.push(start === after ? page : this.#open(start, through));
      start = through;
    }
    const replaced = former.filter((page) => !pages.includes(page));
    for (const page of replaced) page.stop();
    if (replaced.length > 0) this.#rounds++;
    [this.#pages, this.#wantsMore] = [pages, false];
  }

  /**
   * @param {string} after
   * @param {string} through
   * @returns {Page<R>}
   */
  #open(after, through) {
    const query = this.#queryOf(through ? `${after}~${through}` : after);
    return { after, through, query, hadRows: false, stop: query.subscribe(() => this.#update()) };
  }
}

/**
 * Returns the position of a page's last row if more follow, and otherwise an empty text.
 * @param {Page<unknown>} page
 */
function nextOf({ query }) {
  return query.state.value?.next?.split("~")[0] ?? "";
}

/**
 * Returns the error of a page, also for a query that does not follow its cursor.
 * @param {Page<unknown>} page
 */
function errorOf({ query, through }) {
  const { value, error, isLoading } = query.state;
  if (isLoading || error) return error;
  const next = value?.next ?? "";
  const keepsEnd = typeof next === "string" && (!next || (next.split("~")[1] ?? "") === through);
  if (Array.isArray(value?.rows) && keepsEnd) return undefined;
  const remedy =
    "pass its cursor to `page` of an index or `paginate` of a table, and return `rows` and `next`";
  return new StatehouseError("BAD_RESPONSE", `the query does not answer with a page: ${remedy}`);
}

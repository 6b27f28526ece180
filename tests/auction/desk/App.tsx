// The help desk's page. It takes the place of App.tsx in Vite's template, and the test sets its token.

import { memo, useEffect, useRef, useState } from "react";

import { DeskClient } from "./client/desk.mjs";
import { useLive, usePages, useToken } from "./client/statehouse/react.js";

const desk = new DeskClient({ addresses: location.hash.slice(1), timeoutMs: 120_000 });
/** The ids of the rows that have rendered. */
const rendered = new Set<number>();
Object.assign(window, { desk, rendered });

export default function App() {
  const [token, setToken] = useState("");
  useToken(desk, async () => token, token && "ann");
  return (
    <>
      <input value={token} onChange={(event) => setToken(event.target.value)} />
      {token && <Top />}
      {token && <List />}
    </>
  );
}

function Top() {
  const [limit, setLimit] = useState(1);
  const { value, isStale } = useLive(desk.live.list({ cursor: "", limit }), { keepPrevious: true });
  const titles = value?.rows.map(([, { title }]) => title.slice(0, 20)).join() ?? "loading";
  return (
    <button type="button" onClick={() => setLimit(limit + 1)}>
      {`${isStale ? "stale" : "top"}: ${titles};`}
    </button>
  );
}

const Row = memo(({ row: [id, { title }] }: { row: readonly [number, { title: string }] }) => {
  rendered.add(id);
  return <li value={id}>{title.slice(0, 20)}</li>;
});

function List() {
  const { rows, hasMore, isLoading, error, loadMore } = usePages((cursor) =>
    desk.live.list({ cursor, limit: 25 }),
  );
  const end = useRef<HTMLElement>(null);
  useEffect(() => {
    const observer = new IntersectionObserver((entries) => entries.at(-1)?.isIntersecting && loadMore());
    if (end.current && hasMore && !isLoading) observer.observe(end.current);
    return () => observer.disconnect();
  }, [hasMore, isLoading, loadMore]);
  return (
    <>
      <ol>
        {rows.map((row) => (
          <Row key={row[0]} row={row} />
        ))}
      </ol>
      <footer ref={end}>{error?.message ?? (hasMore || isLoading ? "more" : "the end")}</footer>
    </>
  );
}

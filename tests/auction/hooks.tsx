// Takes the place of App.tsx in Vite's template, which renders it in `StrictMode`. The test sets its token.

import { useState } from "react";

import { AuctionClient, Failure } from "./client/auction.mjs";
import { useCommand, useLive, useToken } from "./client/statehouse/react.js";

const auction = new AuctionClient({ addresses: location.hash.slice(1) });

export default function App() {
  const [token, setToken] = useState("");
  const [seen, setSeen] = useState<number>();
  useToken(auction, token || undefined);
  const bid = useCommand(auction, "bid");
  const raise = async () => {
    await bid.run({ id: 1, maximum: 500 });
    setSeen(auction.live.myBids().state.value?.at(-1)?.maximum);
  };
  return (
    <>
      <input value={token} onChange={(event) => setToken(event.target.value)} />
      <button type="button" onClick={raise}>
        Raise
      </button>
      <p>after the command: {seen}</p>
      <main>
        <Maximum />, <Maximum />, {Failure.isRefusal(bid.error) ? bid.error.data.tag : "no refusal"}
      </main>
    </>
  );
}

function Maximum() {
  const { value, error, isLoading } = useLive(auction.live.myBids());
  if (isLoading) return "loading";
  return error ? error.reason : (value.at(-1)?.maximum ?? "none");
}

export function useMistakes() {
  // @ts-expect-error: a command cannot be live.
  useLive(auction.live.bid({ id: 1, maximum: 1 }));
  // @ts-expect-error: a promise is no live query.
  useLive(auction.myBids());
  // @ts-expect-error: a listing has no maximum.
  useLive(auction.live.results()).value?.[0].maximum;
  // @ts-expect-error: an id is a number.
  useCommand(auction, "bid").run({ id: "1", maximum: 1 });
  // @ts-expect-error: a function needs the user's id.
  useToken(auction, () => "token");
}

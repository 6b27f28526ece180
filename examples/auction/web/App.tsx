import { useEffect, useState } from "react";
import { useAuth } from "react-oidc-context";

import { AuctionClient, Failure, type Listing, type MyBid } from "./client/auction.mjs";
import { useCommand, useLive, usePages, useToken } from "./client/statehouse/react.js";

const auction = new AuctionClient({ addresses: import.meta.env.VITE_NODES ?? location.origin });
const euros = new Intl.NumberFormat("en", { style: "currency", currency: "EUR", maximumFractionDigits: 0 });

export function App() {
  const { user, error, signinRedirect, signinSilent, removeUser } = useAuth();
  useToken(
    auction,
    async ({ refresh }) => (refresh ? await signinSilent() : user)?.id_token,
    user?.profile.sub,
  );
  const lots = usePages((cursor) => auction.live.endingSoon({ cursor }));
  const results = useLive(auction.live.results());
  const mine = useLive(user && auction.live.myBids());
  return (
    <>
      <header>
        <h1>Going, going, gone</h1>
        {lots.isStale && <output>Reconnecting…</output>}
        <b>{user?.profile.name}</b>
        <button type="button" onClick={() => (user ? removeUser() : signinRedirect({ prompt: "login" }))}>
          {user ? "Sign out" : "Sign in"}
        </button>
      </header>
      <main>
        <h2>Ending soon</h2>
        <Problem error={error ?? lots.error ?? results.error ?? mine.error} />
        {!lots.isLoading && !lots.error && lots.rows.length === 0 && (
          <p>Nothing is on offer. Be the first to sell something.</p>
        )}
        {lots.rows.map((lot) => (
          <Lot key={lot.id} lot={lot} mayBid={Boolean(user)} />
        ))}
        {lots.hasMore && (
          <button type="button" onClick={lots.loadMore}>
            More lots
          </button>
        )}
      </main>
      <aside>
        {user && <Offer />}
        <section aria-label="Your bids" hidden={!mine.value?.length}>
          <h2>Your bids</h2>
          {mine.value?.map((bid) => (
            <Standing key={bid.lot.id} {...bid} />
          ))}
        </section>
        <section aria-label="Results" hidden={!results.value?.length}>
          <h2>Results</h2>
          {results.value?.map(({ id, title, leader, price }) => (
            <p key={id}>
              {title} <small>{leader ? `to ${leader} for ${euros.format(price)}` : "not sold"}</small>
            </p>
          ))}
        </section>
      </aside>
    </>
  );
}

function Lot({ lot, mayBid }: { lot: Listing; mayBid: boolean }) {
  const bid = useCommand(auction, "bid");
  const submit = (form: FormData) => void bid.run({ id: lot.id, maximum: Number(form.get("maximum")) });
  return (
    <article aria-label={lot.title}>
      <Countdown ends={lot.ends} />
      <h3>{lot.title}</h3>
      <small>from {lot.seller}</small>
      <p>
        <strong>{euros.format(lot.price)}</strong> {lot.leader ? `${lot.leader} leads` : "No bids yet"}
      </p>
      {mayBid && (
        <form action={submit}>
          <input
            name="maximum"
            type="number"
            min="1"
            required
            aria-label="Maximum"
            placeholder="Your secret maximum"
          />
          <button type="submit" disabled={bid.isPending}>
            Bid
          </button>
        </form>
      )}
      <Problem error={bid.error} />
    </article>
  );
}

function Offer() {
  const offer = useCommand(auction, "offer");
  const submit = (form: FormData) => {
    const seconds = Math.round(Number(form.get("minutes")) * 60);
    offer.run({ title: String(form.get("title")), price: Number(form.get("price")), seconds });
  };
  return (
    <section>
      <h2>Sell something</h2>
      <form action={submit}>
        <label>
          Title <input name="title" maxLength={80} required />
        </label>
        <label>
          Euros <input name="price" type="number" min="1" defaultValue="10" required />
        </label>
        <label>
          Minutes <input name="minutes" type="number" min="0" step="any" defaultValue="2" required />
        </label>
        <button type="submit" disabled={offer.isPending}>
          Offer
        </button>
      </form>
      <Problem error={offer.error} />
    </section>
  );
}

function Standing({ lot, maximum, isLeading, payment }: MyBid) {
  const won = payment === "paid" ? "Won and paid" : `Won, payment ${payment}`;
  return (
    <p>
      <mark className={isLeading ? "good" : "bad"}>
        {!isLeading ? "Outbid" : lot.isOpen ? "Leading" : won}
      </mark>
      {lot.title} <small>up to {euros.format(maximum)}</small>
    </p>
  );
}

function Countdown({ ends }: { ends: Date }) {
  const [now, setNow] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 1000);
    return () => clearInterval(timer);
  }, []);
  const seconds = Math.max(0, Math.round((ends.getTime() - now) / 1000));
  return <mark>{seconds < 120 ? `${seconds} s` : `${Math.round(seconds / 60)} min`}</mark>;
}

function Problem({ error }: { error: Error | undefined }) {
  return error && <p role="alert">{Failure.isRefusal(error) ? explain(error.data) : error.message}</p>;
}

function explain(failure: Failure) {
  if (failure.tag === "tooLow") return `Bid at least ${euros.format(failure.value)}.`;
  if (failure.tag === "ownLot") return "You cannot bid for your own lot.";
  return failure.tag === "invalid" ? failure.value : "This lot takes no more bids.";
}

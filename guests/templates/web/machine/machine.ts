// A message board. Everybody can read it, and members write posts and like them.

import { type Context, command, query, t, table } from "./statehouse/guest.js";

const Failure = t.variant("failure", { invalid: t.string });

const Post = t.record("post", {
  author: t.string,
  text: t.string,
  likes: t.u32,
});

export const posts = table("posts", t.u32, Post);
/** Has a row for each post and each user who likes it. */
export const likes = table("likes", t.tuple(t.u32, t.string), t.bool);

export const feed = query({ returns: t.list(t.tuple(t.u32, Post)) }, () =>
  Array.from(posts.entries({ reverse: true, limit: 50 })),
);

/** The posts of the feed that the caller likes. Nobody else may learn that. */
export const liked = query({ returns: t.list(t.u32) }, (_, context) => {
  const { user } = context;
  return feed.run({}, context).flatMap(([id]) => (user !== undefined && likes.has([id, user]) ? id : []));
});

export const write = command(
  { args: { text: t.string }, returns: t.u32, throws: Failure },
  ({ text }, context) => {
    if (!text.trim() || text.length > 280) throw refusal("A post has 1 to 280 characters.");
    return posts.insert({ author: caller(context).name, text, likes: 0 });
  },
);

export const like = command({ args: { id: t.u32 }, throws: Failure }, ({ id }, context) => {
  const { user } = caller(context);
  const post = posts.get(id);
  if (!post) throw refusal("This post does not exist.");
  if (likes.has([id, user])) throw refusal("You like this post already.");
  likes.set([id, user], true);
  posts.set(id, { ...post, likes: post.likes + 1 });
});

/** An invariant, which `simulate` and `deploy` check. It lists its violations. */
export const audit = query({ returns: t.list(t.string) }, () =>
  Array.from(posts.entries()).flatMap(([id, post]) => {
    const users = Array.from(likes.keys({ prefix: [id] })).length;
    return post.likes === users ? [] : `post ${id} shows ${post.likes} likes instead of ${users}`;
  }),
);

/** Finds leaks between users. It asks as the users with the newest posts' likes, and as a stranger. */
export const auditPrivacy = query({ returns: t.list(t.string) }, (_, context) => {
  const users = Array.from(likes.keys({ reverse: true, limit: 10 }), ([, user]) => user);
  return [...new Set([...users, "a stranger"])].flatMap((user) =>
    liked
      .run({}, { ...context, user })
      .flatMap((id) => (likes.has([id, user]) ? [] : `${user} sees somebody else's like of post ${id}`)),
  );
});

function caller({ user, claims }: Context) {
  if (user === undefined) throw refusal("Sign in first.");
  return { user, name: String(claims["name"] ?? "Somebody") };
}

function refusal(reason: string) {
  return Failure.refusal("invalid", reason);
}

import { StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { AuthProvider } from "react-oidc-context";

import { App } from "./App";

const root = document.getElementById("root") as HTMLElement;

/** Each environment's site serves its own settings, as `login` in statehouse.toml says. */
async function fetchLogin() {
  const response = await fetch("/.well-known/statehouse/login.json").catch(() => undefined);
  if (response?.ok) return await response.json();
  root.textContent = "The settings of the login cannot be loaded. Please reload the page.";
  throw new Error(`cannot load the settings of the login: ${response?.status ?? "no connection"}`);
}

const login = import.meta.env.DEVELOPMENT?.login ?? (await fetchLogin());

createRoot(root).render(
  <StrictMode>
    <AuthProvider
      authority={login.authority}
      client_id={login.client_id}
      redirect_uri={`${location.origin}/`}
      scope="openid profile offline_access"
      onSigninCallback={() => history.replaceState(null, "", "/")}
    >
      <App />
    </AuthProvider>
  </StrictMode>,
);

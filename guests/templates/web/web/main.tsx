import { StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { AuthProvider } from "react-oidc-context";

import { App } from "./App";

const { authority, clientId } = import.meta.env.SETTINGS;

createRoot(document.getElementById("root") as HTMLElement).render(
  <StrictMode>
    <AuthProvider
      authority={authority}
      client_id={clientId}
      redirect_uri={`${location.origin}/`}
      scope="openid profile offline_access"
      onSigninCallback={() => history.replaceState(null, "", "/")}
    >
      <App />
    </AuthProvider>
  </StrictMode>,
);

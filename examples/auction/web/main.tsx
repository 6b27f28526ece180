import { StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { AuthProvider } from "react-oidc-context";

import { App } from "./App";

createRoot(document.getElementById("root") as HTMLElement).render(
  <StrictMode>
    <AuthProvider
      authority={import.meta.env.VITE_ISSUER_URL}
      client_id="auction"
      redirect_uri={`${location.origin}/`}
      scope="openid profile offline_access"
      onSigninCallback={() => history.replaceState(null, "", "/")}
    >
      <App />
    </AuthProvider>
  </StrictMode>,
);

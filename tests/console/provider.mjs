// A real provider of OpenID Connect: provider.mjs MODULES PORT REDIRECT_URI. Any password signs a person in, whose name
// is also their group. The client `job` gets access tokens for edges.
import { createRequire } from "node:module";

const [modules, port, redirect] = process.argv.slice(2);
const { default: Provider } = await import(createRequire(`${modules}/`).resolve("oidc-provider"));

new Provider(`http://127.0.0.1:${port}`, {
  clients: [
    { client_id: "rhumb", client_secret: "a secret/with+signs", redirect_uris: [redirect] },
    { client_id: "job", client_secret: "secret", grant_types: ["client_credentials"], redirect_uris: [], response_types: [] },
  ],
  features: {
    clientCredentials: { enabled: true },
    resourceIndicators: { getResourceServerInfo: () => ({ audience: "edges", scope: "infer", accessTokenFormat: "jwt" }) },
  },
  pkce: { required: () => true },
  claims: { email: ["email", "email_verified"], groups: ["groups"] },
  findAccount: (_, accountId) => ({
    accountId,
    claims: () => ({ sub: accountId, email: `${accountId}@example.net`, email_verified: true, groups: [accountId] }),
  }),
}).listen(Number(port), "127.0.0.1");

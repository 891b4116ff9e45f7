# Explanations of permissions, single sign-on methods, and certificates.
paths:
  /v1/acl/explain:
    get:
      tags: [Permissions and certificates]
      operationId: explainPermission
      summary: Explain whether a token has a permission
      description: |
        Says whether a token has a permission, and which rule decides. The answer comes from the
        same code that decides on real requests. `tribune acl explain` prints it.
      parameters:
        - name: accessor
          in: query
          description: >-
            The accessor ID of the token to ask about, which needs `acl:read`. The default
            is the token of the request.
          schema:
            type: string
        - name: resource
          in: query
          required: true
          description: The kind of resource.
          schema:
            type: string
            enum:
              - acl
              - agent
              - event
              - intention
              - key
              - keyring
              - mesh
              - node
              - operator
              - peering
              - query
              - service
              - session
        - name: access
          in: query
          required: true
          description: >-
            The level of access. `list` and `write-prefix` are only for keys, and `write-prefix`
            is the same as `write` with `recurse`.
          schema:
            type: string
            enum: [read, list, write, write-prefix]
        - name: name
          in: query
          description: >-
            The name of the resource, such as a key or a service. It is ignored for `acl`,
            `keyring`, `mesh`, `operator` and `peering`.
          schema:
            type: string
        - name: recurse
          in: query
          description: Asks about everything that begins with `name`.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The decision and its reason.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/PermissionExplanation'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          description: Access control is disabled.
          content:
            text/plain:
              schema:
                type: string
        '403':
          description: >-
            The token of the request is unknown or lacks a permission, or no token has that
            accessor ID.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/acl/who-can:
    get:
      tags: [Permissions and certificates]
      operationId: listTokensWithPermission
      summary: List the tokens that have a permission
      description: |
        Lists the unexpired tokens that have a permission, each with the rule that grants it.
      parameters:
        - name: resource
          in: query
          required: true
          description: The kind of resource.
          schema:
            type: string
            enum:
              - acl
              - agent
              - event
              - intention
              - key
              - keyring
              - mesh
              - node
              - operator
              - peering
              - query
              - service
              - session
        - name: access
          in: query
          required: true
          description: >-
            The level of access. `list` and `write-prefix` are only for keys, and `write-prefix`
            is the same as `write` with `recurse`.
          schema:
            type: string
            enum: [read, list, write, write-prefix]
        - name: name
          in: query
          description: >-
            The name of the resource, such as a key or a service. It is ignored for `acl`,
            `keyring`, `mesh`, `operator` and `peering`.
          schema:
            type: string
        - name: recurse
          in: query
          description: Asks about everything that begins with `name`.
          schema:
            type: boolean
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The tokens.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/PermissionExplanation'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          description: Access control is disabled.
          content:
            text/plain:
              schema:
                type: string
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/acl/usage:
    get:
      tags: [Permissions and certificates]
      operationId: readTokenUsage
      summary: Read which permissions a token has used
      description: |
        Returns the permissions that a token has used in this datacenter, and the narrowest policy
        that covers them. Use it to write policies before you change the default policy to `deny`.

        The response takes about one and a half seconds, because the agent waits for the latest
        counts.
      parameters:
        - name: accessor
          in: query
          description: >-
            The accessor ID of the token. The default is the anonymous token, which stands
            for requests without a token.
          schema:
            type: string
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The permissions that the token has used.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/TokenUsageReport'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          description: Access control is disabled.
          content:
            text/plain:
              schema:
                type: string
        '403':
          description: >-
            The token of the request is unknown or lacks a permission, or no token has that
            accessor ID.
          content:
            text/plain:
              schema:
                type: string
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/acl/oidc/methods:
    get:
      tags: [Permissions and certificates]
      operationId: listSignOnMethods
      summary: List the methods for single sign-on
      description: |
        Lists the OIDC auth methods, so that a login page can offer them before it has a token.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The auth methods.
          content:
            application/json:
              schema:
                type: array
                items:
                  $ref: '#/components/schemas/SignOnMethod'
        '400':
          $ref: '#/components/responses/BadRequest'
        '401':
          description: Access control is disabled.
          content:
            text/plain:
              schema:
                type: string
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/operator/certificates:
    get:
      tags: [Permissions and certificates]
      operationId: listAgentCertificates
      summary: List this agent's certificates
      description: |
        Lists the certificates that this agent presents or trusts, and the other nodes that have a
        certificate which expires soon. A server that signs the certificates of agents also lists
        the roots of the built-in CA.
      parameters:
        - $ref: '#/components/parameters/pretty'
      responses:
        '200':
          description: The certificates.
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/AgentCertificateList'
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          $ref: '#/components/responses/ServerError'
        '503':
          $ref: '#/components/responses/Unavailable'
  /v1/operator/certificates/rotate:
    put:
      tags: [Permissions and certificates]
      operationId: rotateRootCertificate
      summary: Replace the root of the built-in CA
      description: |
        Makes the built-in CA sign with a new root. The old root stays trusted until no
        certificate of an agent or a service depends on it, which takes six days by default.

        A datacenter whose servers cannot reach the other datacenters receives no new roots,
        although its services may still make and receive mesh calls. The CA refuses a rotation
        that would break those calls. Send the request to an agent in the datacenter whose root
        you want to replace.

        An unknown query parameter is rejected with status 400, so that a typo cannot change more
        than you intended.
      responses:
        '200':
          description: The root was replaced.
        '400':
          $ref: '#/components/responses/BadRequest'
        '403':
          $ref: '#/components/responses/Forbidden'
        '429':
          $ref: '#/components/responses/TooManyRequests'
        '500':
          description: >-
            The rotation was refused, or there is no leader. The message gives the reason.
          content:
            text/plain:
              schema:
                type: string
        '503':
          $ref: '#/components/responses/Unavailable'
        '507':
          $ref: '#/components/responses/DiskFull'
components:
  schemas:
    PermissionExplanation:
      type: object
      description: Whether a token has a permission, and why.
      required: [AccessorID, Description, Allow, Reason]
      properties:
        AccessorID:
          type: string
          description: The accessor ID of the token.
        Description:
          type: string
          description: >-
            The description of the token. Always empty in the response of `/v1/acl/explain`.
        Allow:
          type: boolean
          description: True if the token has the permission.
        Reason:
          type: string
          description: The rule or the default policy that decides.
    TokenUsageReport:
      type: object
      description: The permissions that a token has used.
      required: [Rules, Uses, CompleteSince, SilentAgents, MissingTokens]
      properties:
        Rules:
          type: string
          description: >-
            The text of the narrowest policy that covers what the token has done.
        Uses:
          type: array
          items:
            $ref: '#/components/schemas/PermissionUse'
          description: How often each permission was used on each agent.
        CompleteSince:
          type: string
          format: date-time
          description: >-
            Since when all reporting agents have been counting. Earlier requests may be
            missing.
        SilentAgents:
          type: array
          items:
            type: string
          description: >-
            The nodes whose agents have not reported. Requests to those agents are missing.
        MissingTokens:
          type: array
          items:
            $ref: '#/components/schemas/AgentMissingTokens'
          description: >-
            The agents that lack a valid token for themselves, or for a service or check.
    PermissionUse:
      type: object
      description: How often requests to one agent have used one permission.
      required: [Node, Client, Rule, Count]
      properties:
        Node:
          type: string
          description: The node of the agent.
        Client:
          type: string
          description: >-
            For requests without a token, the client's IP address. Otherwise empty.
        Rule:
          type: string
          description: The permission, written as a rule.
        Count:
          type: integer
          minimum: 0
          description: The number of uses.
    AgentMissingTokens:
      type: object
      description: The parts of an agent that have no valid token.
      required: [Node, Kinds]
      properties:
        Node:
          type: string
          description: The node of the agent.
        Kinds:
          type: array
          items:
            type: string
          description: >-
            The services, checks and token settings, such as `agent` or `dns`, that lack
            a token.
    SignOnMethod:
      type: object
      description: An auth method for single sign-on.
      required: [Name, DisplayName]
      properties:
        Name:
          type: string
          description: The name of the auth method.
        DisplayName:
          type: string
          description: The name to show on a login page.
    AgentCertificateList:
      type: object
      description: The certificates of an agent.
      required: [Certificates, ExpiringNodes]
      properties:
        Certificates:
          type: array
          items:
            $ref: '#/components/schemas/AgentCertificate'
          description: The certificates that the agent presents or trusts.
        ExpiringNodes:
          type: object
          additionalProperties:
            type: string
          description: >-
            The other nodes whose certificates expire soon, each with the day of the expiry.
        SigningRoot:
          type: string
          description: >-
            The serial number of the root with which the built-in CA signs. Only on a server
            that signs the certificates of agents.
    AgentCertificate:
      type: object
      description: A certificate that an agent presents or trusts.
      required:
        - Usage
        - IsCA
        - Subject
        - Issuer
        - SerialNumber
        - File
        - NotAfter
        - Status
      properties:
        Usage:
          type: string
          description: >-
            The configuration block that uses the certificate, such as `https` or `auto_encrypt`.
        IsCA:
          type: boolean
          description: >-
            True if the agent trusts the certificate as a CA, and false if the agent presents
            it.
        Subject:
          type: string
          description: The subject of the certificate.
        Issuer:
          type: string
          description: The issuer of the certificate.
        SerialNumber:
          type: string
          description: The serial number of the certificate.
        File:
          type: string
          description: >-
            The file that contains the certificate. Empty if it comes from the built-in
            CA.
        NotAfter:
          type: string
          format: date-time
          description: When the certificate expires.
        Status:
          type: string
          enum: [ok, expires soon, expired]
          description: Whether the certificate is still valid.

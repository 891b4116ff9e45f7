# Consul's endpoints for access control.
paths:
  /v1/acl/bootstrap:
    put:
      tags: [Access control]
      operationId: bootstrapAcl
      summary: Create the first token
      description: >-
        Creates the cluster's first management token. This works only once; later requests get 403.
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              properties:
                BootstrapSecret:
                  type: string
                  description: A UUID to use as the secret, instead of a generated one.
      responses:
        '200':
          description: The token, with its secret.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclToken'}}
  /v1/acl/tokens:
    get:
      tags: [Access control]
      operationId: listTokens
      summary: List tokens
      description: >-
        Returns all tokens. Use at most one of the filters. Secrets are hidden unless you have
        `acl:write`.
      parameters:
        - name: policy
          in: query
          description: Only tokens with the policy that has this id.
          schema: {type: string}
        - name: role
          in: query
          description: Only tokens with the role that has this id.
          schema: {type: string}
        - name: authmethod
          in: query
          description: Only tokens from this auth method.
          schema: {type: string}
        - name: servicename
          in: query
          description: Only tokens with this service identity.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The tokens.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/AclToken'}}
  /v1/acl/token:
    put:
      tags: [Access control]
      operationId: createToken
      summary: Create a token
      description: Creates a token, and returns it with its secret.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/AclToken'}
            example: {Description: for billing, ServiceIdentities: [{ServiceName: billing}]}
      responses:
        '200':
          description: The token.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclToken'}}
  /v1/acl/token/{id}:
    get:
      tags: [Access control]
      operationId: readToken
      summary: Read a token
      description: >-
        Returns one token. Its secret is hidden unless you have `acl:write`. As in Consul, an
        unknown id gets 403.
      parameters:
        - name: id
          in: path
          required: true
          description: The accessor id of the token.
          schema: {type: string}
        - name: expanded
          in: query
          description: Adds the full policies and roles, as `ExpandedPolicies` and `ExpandedRoles`.
          schema: {type: boolean}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The token.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclToken'}}
        '404': {$ref: '#/components/responses/NotFound'}
    put:
      tags: [Access control]
      operationId: updateToken
      summary: Update a token
      description: Replaces a token. Send the whole object, and not only the fields that change.
      parameters:
        - name: id
          in: path
          required: true
          description: The accessor id of the token.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: '#/components/schemas/AclToken'}}
      responses:
        '200':
          description: The token.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclToken'}}
        '404': {$ref: '#/components/responses/NotFound'}
    delete:
      tags: [Access control]
      operationId: deleteToken
      summary: Delete a token
      description: Deletes a token.
      parameters:
        - name: id
          in: path
          required: true
          description: The accessor id of the token.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/acl/token/{id}/clone:
    put:
      tags: [Access control]
      operationId: cloneToken
      summary: Clone a token
      description: >-
        Creates a token with the same permissions as another, but with a new id and a new secret.
      parameters:
        - name: id
          in: path
          required: true
          description: The accessor id of the token.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              properties:
                Description: {type: string, description: The description of the new token.}
            example: {Description: a copy}
      responses:
        '200':
          description: The token, with its secret.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclToken'}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/acl/token/self:
    get:
      tags: [Access control]
      operationId: readOwnToken
      summary: Read your own token
      description: Returns the token that the request was made with.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The token, with its secret.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclToken'}}
  /v1/acl/policies:
    get:
      tags: [Access control]
      operationId: listPolicies
      summary: List policies
      description: Returns all policies. The list leaves out their rules.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The policies.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/AclPolicy'}}
  /v1/acl/policy:
    put:
      tags: [Access control]
      operationId: createPolicy
      summary: Create a policy
      description: Creates a policy, and returns it with its new id.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/AclPolicy'}
            example: {Name: read-app, Rules: 'key_prefix "app/" { policy = "read" }'}
      responses:
        '200':
          description: The policy.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclPolicy'}}
  /v1/acl/policy/{id}:
    get:
      tags: [Access control]
      operationId: readPolicy
      summary: Read a policy
      description: Returns one policy.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the policy.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The policy.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclPolicy'}}
        '404': {$ref: '#/components/responses/NotFound'}
    put:
      tags: [Access control]
      operationId: updatePolicy
      summary: Update a policy
      description: Replaces a policy. Send the whole object, and not only the fields that change.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the policy.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: '#/components/schemas/AclPolicy'}}
      responses:
        '200':
          description: The policy.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclPolicy'}}
        '404': {$ref: '#/components/responses/NotFound'}
    delete:
      tags: [Access control]
      operationId: deletePolicy
      summary: Delete a policy
      description: Deletes a policy.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the policy.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/acl/policy/name/{name}:
    get:
      tags: [Access control]
      operationId: readPolicyByName
      summary: Read a policy by name
      description: Returns the policy with this name.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the policy.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The policy.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclPolicy'}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/acl/roles:
    get:
      tags: [Access control]
      operationId: listRoles
      summary: List roles
      description: Returns all roles.
      parameters:
        - name: policy
          in: query
          description: Only roles with the policy that has this id.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The roles.
          content:
            application/json: {schema: {type: array, items: {$ref: '#/components/schemas/AclRole'}}}
  /v1/acl/role:
    put:
      tags: [Access control]
      operationId: createRole
      summary: Create a role
      description: Creates a role, and returns it with its new id.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/AclRole'}
            example: {Name: auditors, Policies: [{Name: builtin/global-read-only}]}
      responses:
        '200':
          description: The role.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclRole'}}
  /v1/acl/role/{id}:
    get:
      tags: [Access control]
      operationId: readRole
      summary: Read a role
      description: Returns one role.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the role.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The role.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclRole'}}
        '404': {$ref: '#/components/responses/NotFound'}
    put:
      tags: [Access control]
      operationId: updateRole
      summary: Update a role
      description: Replaces a role. Send the whole object, and not only the fields that change.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the role.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: '#/components/schemas/AclRole'}}
      responses:
        '200':
          description: The role.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclRole'}}
        '404': {$ref: '#/components/responses/NotFound'}
    delete:
      tags: [Access control]
      operationId: deleteRole
      summary: Delete a role
      description: Deletes a role.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the role.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/acl/role/name/{name}:
    get:
      tags: [Access control]
      operationId: readRoleByName
      summary: Read a role by name
      description: Returns the role with this name.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the role.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The role.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclRole'}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/acl/auth-methods:
    get:
      tags: [Access control]
      operationId: listAuthMethods
      summary: List auth methods
      description: Returns all auth methods. The list leaves out their `Config`.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The auth methods.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/AclAuthMethod'}}
  /v1/acl/auth-method:
    put:
      tags: [Access control]
      operationId: createAuthMethod
      summary: Create an auth method
      description: Creates an auth method, and returns it.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: '#/components/schemas/AclAuthMethod'}}
      responses:
        '200':
          description: The auth method.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclAuthMethod'}}
  /v1/acl/auth-method/{name}:
    get:
      tags: [Access control]
      operationId: readAuthMethod
      summary: Read an auth method
      description: Returns one auth method.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the auth method.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The auth method.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclAuthMethod'}}
        '404': {$ref: '#/components/responses/NotFound'}
    put:
      tags: [Access control]
      operationId: updateAuthMethod
      summary: Update an auth method
      description: >-
        Replaces an auth method. Send the whole object, and not only the fields that change.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the auth method.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: '#/components/schemas/AclAuthMethod'}}
      responses:
        '200':
          description: The auth method.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclAuthMethod'}}
        '404': {$ref: '#/components/responses/NotFound'}
    delete:
      tags: [Access control]
      operationId: deleteAuthMethod
      summary: Delete an auth method
      description: >-
        Deletes an auth method. Its binding rules and the tokens from its logins are deleted too.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the auth method.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/acl/binding-rules:
    get:
      tags: [Access control]
      operationId: listBindingRules
      summary: List binding rules
      description: Returns all binding rules.
      parameters:
        - name: authmethod
          in: query
          description: Only the rules of this auth method.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The binding rules.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/AclBindingRule'}}
  /v1/acl/binding-rule:
    put:
      tags: [Access control]
      operationId: createBindingRule
      summary: Create a binding rule
      description: Creates a binding rule, and returns it with its new id.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/AclBindingRule'}
            example: {AuthMethod: ci, BindType: service, BindName: billing}
      responses:
        '200':
          description: The binding rule.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclBindingRule'}}
  /v1/acl/binding-rule/{id}:
    get:
      tags: [Access control]
      operationId: readBindingRule
      summary: Read a binding rule
      description: Returns one binding rule.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the binding rule.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The binding rule.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclBindingRule'}}
        '404': {$ref: '#/components/responses/NotFound'}
    put:
      tags: [Access control]
      operationId: updateBindingRule
      summary: Update a binding rule
      description: >-
        Replaces a binding rule. Send the whole object, and not only the fields that change.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the binding rule.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: '#/components/schemas/AclBindingRule'}}
      responses:
        '200':
          description: The binding rule.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclBindingRule'}}
        '404': {$ref: '#/components/responses/NotFound'}
    delete:
      tags: [Access control]
      operationId: deleteBindingRule
      summary: Delete a binding rule
      description: Deletes a binding rule.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the binding rule.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/acl/templated-policies:
    get:
      tags: [Access control]
      operationId: listPolicyTemplates
      summary: List policy templates
      description: Returns the built-in policy templates.
      responses:
        '200':
          description: The templates by name.
          content:
            application/json:
              schema:
                type: object
                additionalProperties: {$ref: '#/components/schemas/AclPolicyTemplate'}
  /v1/acl/templated-policy/name/{name}:
    get:
      tags: [Access control]
      operationId: readPolicyTemplate
      summary: Read a policy template
      description: Returns one built-in policy template.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the template, such as `builtin/service`.
          schema: {type: string}
      responses:
        '200':
          description: The template.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclPolicyTemplate'}}
  /v1/acl/templated-policy/preview/{name}:
    post:
      tags: [Access control]
      operationId: previewPolicyTemplate
      summary: Preview a policy template
      description: Returns the policy that a template produces for a name. Nothing is stored.
      parameters:
        - name: name
          in: path
          required: true
          description: The name of the template, such as `builtin/service`.
          schema: {type: string}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                Name: {type: string, description: The name of the service or node.}
            example: {Name: billing}
      responses:
        '200':
          description: The policy.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclPolicy'}}
  /v1/acl/login:
    post:
      tags: [Access control]
      operationId: login
      summary: Log in
      description: >-
        Exchanges a JWT or a Kubernetes service account token for a Tribune token. The binding rules
        of the auth method decide which permissions the token gets.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [AuthMethod, BearerToken]
              properties:
                AuthMethod: {type: string, description: The name of the auth method.}
                BearerToken: {type: string, description: The credential to exchange.}
                Meta:
                  type: object
                  additionalProperties: {type: string}
                  description: Metadata for the token's description.
      responses:
        '200':
          description: The token, with its secret.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclToken'}}
  /v1/acl/logout:
    post:
      tags: [Access control]
      operationId: logout
      summary: Log out
      description: >-
        Deletes the token that the request was made with. This works only for a token from a login.
      parameters:
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
  /v1/acl/oidc/auth-url:
    post:
      tags: [Access control]
      operationId: beginOidcLogin
      summary: Start a single sign-on
      description: >-
        Returns the address of the identity provider's login page, to which you send the user's
        browser.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [AuthMethod, RedirectURI]
              properties:
                AuthMethod: {type: string, description: The name of the auth method.}
                RedirectURI:
                  type: string
                  description: >-
                    Where the provider sends the browser afterwards. The auth method must allow it.
                ClientNonce:
                  type: string
                  description: A random value, which the second step must repeat.
      responses:
        '200':
          description: The address.
          content:
            application/json:
              schema:
                type: object
                required: [AuthURL]
                properties:
                  AuthURL: {type: string, description: The URL of the login page.}
  /v1/acl/oidc/callback:
    post:
      tags: [Access control]
      operationId: finishOidcLogin
      summary: Finish a single sign-on
      description: Exchanges the code from the identity provider for a token.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [AuthMethod, State, Code]
              properties:
                AuthMethod: {type: string, description: The name of the auth method.}
                State: {type: string, description: The `state` that the provider sent back.}
                Code: {type: string, description: The `code` that the provider sent back.}
                ClientNonce: {type: string, description: The value from the first step.}
      responses:
        '200':
          description: The token, with its secret.
          content:
            application/json: {schema: {$ref: '#/components/schemas/AclToken'}}
  /v1/acl/replication:
    get:
      tags: [Access control]
      operationId: readAclReplication
      summary: Read the state of replication
      description: >-
        Reports how far this datacenter has replicated access control from the primary datacenter.
      parameters:
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: The state.
          content:
            application/json:
              schema:
                type: object
                required:
                  - Enabled
                  - Running
                  - SourceDatacenter
                  - ReplicationType
                  - ReplicatedIndex
                  - ReplicatedRoleIndex
                  - ReplicatedTokenIndex
                  - LastSuccess
                  - LastError
                  - LastErrorMessage
                properties:
                  Enabled: {type: boolean, description: Whether this datacenter replicates.}
                  Running: {type: boolean, description: Whether replication works at the moment.}
                  SourceDatacenter: {type: string, description: The primary datacenter.}
                  ReplicationType:
                    type: string
                    description: '`policies`, or `tokens` if tokens are replicated too.'
                  ReplicatedIndex:
                    type: integer
                    minimum: 0
                    description: The primary's index up to which policies are replicated.
                  ReplicatedRoleIndex: {type: integer, minimum: 0, description: The same for roles.}
                  ReplicatedTokenIndex:
                    type: integer
                    minimum: 0
                    description: The same for tokens.
                  LastSuccess: {type: string, description: When replication last succeeded.}
                  LastError: {type: string, description: When replication last failed.}
                  LastErrorMessage: {type: string, description: Why it failed.}
components:
  schemas:
    AclLink:
      description: A reference to a policy or a role. A request needs only one of the fields.
      type: object
      properties:
        ID: {type: string, description: The id of the policy or role.}
        Name: {type: string, description: The name of the policy or role.}
    AclServiceIdentity:
      description: Grants what a service and its sidecar need.
      type: object
      required: [ServiceName]
      properties:
        ServiceName: {type: string, description: The name of the service.}
        Datacenters:
          type: array
          items: {type: string}
          description: The datacenters in which it applies. The default is all.
    AclNodeIdentity:
      description: Grants what a node's agent needs.
      type: object
      required: [NodeName, Datacenter]
      properties:
        NodeName: {type: string, description: The name of the node.}
        Datacenter: {type: string, description: The datacenter of the node.}
    AclTemplatedPolicy:
      description: Grants the rules of a built-in policy template.
      type: object
      required: [TemplateName]
      properties:
        TemplateName:
          type: string
          description: The name of the template, such as `builtin/dns`.
        TemplateVariables:
          type: object
          description: The variables of the template. The only one is `name`.
        Datacenters:
          type: array
          items: {type: string}
          description: The datacenters in which it applies. The default is all.
    AclToken:
      description: A token, with which requests authenticate.
      type: object
      properties:
        AccessorID:
          type: string
          description: The public id of the token. It is generated unless you set it.
        SecretID:
          type: string
          description: The secret that requests send. It is generated unless you set it.
        Description: {type: string, description: A note for people to read.}
        Policies:
          type: array
          items: {$ref: '#/components/schemas/AclLink'}
          description: The policies that apply.
        ServiceIdentities:
          type: array
          items: {$ref: '#/components/schemas/AclServiceIdentity'}
          description: The service identities that apply.
        NodeIdentities:
          type: array
          items: {$ref: '#/components/schemas/AclNodeIdentity'}
          description: The node identities that apply.
        TemplatedPolicies:
          type: array
          items: {$ref: '#/components/schemas/AclTemplatedPolicy'}
          description: The templated policies that apply.
        Roles:
          type: array
          items: {$ref: '#/components/schemas/AclLink'}
          description: The roles that apply.
        Local:
          type: boolean
          description: Whether the token is valid only in the datacenter that created it.
        ExpirationTTL:
          type: string
          description: In a request, how long the new token is valid, such as `24h`.
        ExpirationTime: {type: string, description: When the token expires.}
        AuthMethod:
          type: string
          description: The auth method that created the token, if a login did.
        CreateTime: {type: string, description: When the token was created.}
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    AclPolicy:
      description: A named set of rules.
      type: object
      required: [Name]
      properties:
        ID: {type: string, description: 'The id of the policy, which the servers assign.'}
        Name: {type: string, description: The unique name of the policy.}
        Description: {type: string, description: A note for people to read.}
        Rules: {type: string, description: 'The rules, in HCL or JSON. Lists leave them out.'}
        Datacenters:
          type: [array, 'null']
          items: {type: string}
          description: The datacenters in which the policy applies. The default is all.
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    AclRole:
      description: A named set of policies and identities.
      type: object
      required: [Name]
      properties:
        ID: {type: string, description: 'The id of the role, which the servers assign.'}
        Name: {type: string, description: The unique name of the role.}
        Description: {type: string, description: A note for people to read.}
        Policies:
          type: array
          items: {$ref: '#/components/schemas/AclLink'}
          description: The policies that apply.
        ServiceIdentities:
          type: array
          items: {$ref: '#/components/schemas/AclServiceIdentity'}
          description: The service identities that apply.
        NodeIdentities:
          type: array
          items: {$ref: '#/components/schemas/AclNodeIdentity'}
          description: The node identities that apply.
        TemplatedPolicies:
          type: array
          items: {$ref: '#/components/schemas/AclTemplatedPolicy'}
          description: The templated policies that apply.
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    AclAuthMethod:
      description: A way to exchange a credential from another system for a token.
      type: object
      required: [Name, Type]
      properties:
        Name: {type: string, description: The unique name of the method.}
        Type: {type: string, description: '`jwt`, `oidc` or `kubernetes`.'}
        DisplayName: {type: string, description: The name that a login page shows.}
        Description: {type: string, description: A note for people to read.}
        MaxTokenTTL:
          type: string
          description: How long the tokens from a login are valid, such as `8h`.
        TokenLocality: {type: string, description: '`local` (the default) or `global`.'}
        Config:
          type: [object, 'null']
          description: The settings, which depend on the type. Lists leave them out.
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    AclBindingRule:
      description: Grants permissions to the logins that match a selector.
      type: object
      required: [AuthMethod, BindType, BindName]
      properties:
        ID: {type: string, description: 'The id of the rule, which the servers assign.'}
        Description: {type: string, description: A note for people to read.}
        AuthMethod: {type: string, description: The auth method that the rule belongs to.}
        Selector:
          type: string
          description: An expression on the login's claims. An empty selector matches every login.
        BindType:
          type: string
          description: '`service`, `node`, `role`, `policy` or `templated-policy`.'
        BindName:
          type: string
          description: The name of what is granted. It may contain claims, such as `${value.team}`.
        BindVars: {type: object, description: The variables of a templated policy.}
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    AclPolicyTemplate:
      description: A built-in policy template.
      type: object
      required: [TemplateName, Schema, Template]
      properties:
        TemplateName: {type: string, description: The name of the template.}
        Description: {type: string, description: What the template is for.}
        Schema: {type: string, description: The JSON schema of its variables. Empty if it has none.}
        Template: {type: string, description: 'The rules, with placeholders for the variables.'}

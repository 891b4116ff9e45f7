# Consul's endpoints for the service mesh.
paths:
  /v1/connect/ca/roots:
    get:
      tags: [Service mesh]
      operationId: listCaRoots
      summary: List the root certificates
      description: Returns the root certificates of the mesh's certificate authority.
      parameters:
        - name: pem
          in: query
          description: '`true` returns only the certificates, in PEM format.'
          schema: {type: boolean}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The roots.
          content:
            application/json: {schema: {$ref: '#/components/schemas/CaRoots'}}
            application/pem-certificate-chain: {}
  /v1/connect/ca/configuration:
    get:
      tags: [Service mesh]
      operationId: readCaConfiguration
      summary: Read the CA's configuration
      description: Returns the settings of the certificate authority.
      parameters:
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: The settings.
          content:
            application/json: {schema: {$ref: '#/components/schemas/CaConfiguration'}}
    put:
      tags: [Service mesh]
      operationId: setCaConfiguration
      summary: Change the CA's configuration
      description: >-
        Replaces the settings of the certificate authority. A new key or root certificate starts a
        rotation of the root.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/CaConfiguration'}
            example: {Provider: consul, Config: {LeafCertTTL: 72h}}
      responses:
        '200': {description: The request succeeded. The body is empty.}
        '501': {$ref: '#/components/responses/NotImplemented'}
  /v1/agent/connect/ca/roots:
    get:
      tags: [Service mesh]
      operationId: listAgentCaRoots
      summary: List the root certificates, cached
      description: >-
        Returns the root certificates through the agent's cache, so that a client agent can answer
        while no server is reachable.
      parameters:
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
      responses:
        '200':
          description: The roots.
          content:
            application/json: {schema: {$ref: '#/components/schemas/CaRoots'}}
  /v1/agent/connect/ca/leaf/{service}:
    get:
      tags: [Service mesh]
      operationId: readLeafCertificate
      summary: Get a service's certificate
      description: >-
        Returns a certificate and a private key that identify a service in the mesh. Use a blocking
        query to receive the next certificate when this one is renewed.
      parameters:
        - name: service
          in: path
          required: true
          description: The name of the service.
          schema: {type: string}
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
      responses:
        '200':
          description: The certificate.
          content:
            application/json:
              schema:
                type: object
                required:
                  - SerialNumber
                  - CertPEM
                  - PrivateKeyPEM
                  - Service
                  - ServiceURI
                  - ValidAfter
                  - ValidBefore
                properties:
                  SerialNumber: {type: string, description: The serial number.}
                  CertPEM: {type: string, description: The certificate in PEM format.}
                  PrivateKeyPEM: {type: string, description: The private key in PEM format.}
                  Service: {type: string, description: The name of the service.}
                  ServiceURI: {type: string, description: The SPIFFE id in the certificate.}
                  ValidAfter: {type: string, description: When the certificate becomes valid.}
                  ValidBefore: {type: string, description: When the certificate expires.}
  /v1/agent/connect/authorize:
    post:
      tags: [Service mesh]
      operationId: authorizeConnection
      summary: Authorize a connection
      description: >-
        Decides whether the intentions allow a client to connect to a service. Verify the client's
        certificate before you call this endpoint.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [Target, ClientCertURI]
              properties:
                Target: {type: string, description: The service that is being called.}
                ClientCertURI:
                  type: string
                  description: The SPIFFE id in the client's certificate.
                ClientCertSerial: {type: string, description: Accepted and ignored.}
            example:
              Target: billing
              ClientCertURI: spiffe://example.consul/ns/default/dc/dc1/svc/orders
      responses:
        '200':
          description: The decision.
          content:
            application/json:
              schema:
                type: object
                required: [Authorized, Reason]
                properties:
                  Authorized: {type: boolean, description: Whether the connection is allowed.}
                  Reason: {type: string, description: The intention or the default that decided.}
  /v1/connect/intentions:
    get:
      tags: [Service mesh]
      operationId: listIntentions
      summary: List intentions
      description: >-
        Returns all intentions. They are stored in the `service-intentions` configuration entries.
      parameters:
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The intentions.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/Intention'}}
    post:
      tags: [Service mesh]
      operationId: createIntention
      summary: Create an intention with an id
      description: >-
        Creates an intention, and gives it an id. Prefer `/v1/connect/intentions/exact`, which needs
        no id.
      parameters:
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Intention'}
            example: {SourceName: reports, DestinationName: postgres, Action: allow}
      responses:
        '200':
          description: The intention was created.
          content:
            application/json:
              schema:
                type: object
                required: [ID]
                properties:
                  ID: {type: string, description: The id of the new intention.}
  /v1/connect/intentions/exact:
    get:
      tags: [Service mesh]
      operationId: readIntention
      summary: Read an intention
      description: Returns the intention with exactly this source and destination.
      parameters:
        - name: source
          in: query
          required: true
          description: The calling service.
          schema: {type: string}
        - name: destination
          in: query
          required: true
          description: The called service.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The intention.
          content:
            application/json: {schema: {$ref: '#/components/schemas/Intention'}}
        '404': {$ref: '#/components/responses/NotFound'}
    put:
      tags: [Service mesh]
      operationId: writeIntention
      summary: Write an intention
      description: Creates or replaces the intention with this source and destination.
      parameters:
        - name: source
          in: query
          required: true
          description: The calling service.
          schema: {type: string}
        - name: destination
          in: query
          required: true
          description: The called service.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Intention'}
            example: {Action: allow}
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
    delete:
      tags: [Service mesh]
      operationId: deleteIntention
      summary: Delete an intention
      description: Deletes the intention with this source and destination.
      parameters:
        - name: source
          in: query
          required: true
          description: The calling service.
          schema: {type: string}
        - name: destination
          in: query
          required: true
          description: The called service.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
  /v1/connect/intentions/check:
    get:
      tags: [Service mesh]
      operationId: checkIntention
      summary: Test a connection
      description: Reports whether the intentions allow one service to connect to another.
      parameters:
        - name: source
          in: query
          required: true
          description: The calling service.
          schema: {type: string}
        - name: destination
          in: query
          required: true
          description: The called service.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: The decision.
          content:
            application/json:
              schema:
                type: object
                required: [Allowed]
                properties:
                  Allowed: {type: boolean, description: Whether the connection is allowed.}
  /v1/connect/intentions/match:
    get:
      tags: [Service mesh]
      operationId: matchIntentions
      summary: List matching intentions
      description: >-
        Returns the intentions that apply to calls from or to a service, including those with `*`.
      parameters:
        - name: by
          in: query
          required: true
          description: Which side of a call the names are on.
          schema: {type: string, enum: [source, destination]}
        - name: name
          in: query
          required: true
          description: The name of a service. Can be repeated.
          schema: {type: array, items: {type: string}}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The intentions for each name, highest precedence first.
          content:
            application/json:
              schema:
                type: object
                additionalProperties: {type: array, items: {$ref: '#/components/schemas/Intention'}}
  /v1/connect/intentions/{id}:
    get:
      tags: [Service mesh]
      operationId: readIntentionById
      summary: Read an intention by id
      description: >-
        Returns an intention that has an id. Prefer `/v1/connect/intentions/exact`, which needs no
        id.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the intention.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The intention.
          content:
            application/json: {schema: {$ref: '#/components/schemas/Intention'}}
        '404': {$ref: '#/components/responses/NotFound'}
    put:
      tags: [Service mesh]
      operationId: updateIntentionById
      summary: Update an intention by id
      description: >-
        Replaces an intention that has an id. Prefer `/v1/connect/intentions/exact`, which needs no
        id.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the intention.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Intention'}
            example: {SourceName: orders, DestinationName: postgres, Action: deny}
      responses:
        '200':
          description: The intention was replaced.
          content:
            application/json:
              schema:
                type: object
                required: [ID]
                properties:
                  ID: {type: string, description: The id of the intention.}
    delete:
      tags: [Service mesh]
      operationId: deleteIntentionById
      summary: Delete an intention by id
      description: >-
        Deletes an intention that has an id. Prefer `/v1/connect/intentions/exact`, which needs no
        id.
      parameters:
        - name: id
          in: path
          required: true
          description: The id of the intention.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: Always `true`.
          content:
            application/json: {schema: {type: boolean}}
  /v1/config:
    put:
      tags: [Service mesh]
      operationId: writeConfigEntry
      summary: Write a configuration entry
      description: >-
        Creates or replaces a configuration entry. The servers refuse an entry that contradicts the
        others, such as an HTTP route to a TCP service.
      parameters:
        - name: cas
          in: query
          description: >-
            Writes only if the entry's `ModifyIndex` is this value. `0` writes only a new entry.
          schema: {type: integer, minimum: 0}
        - $ref: '#/components/parameters/dc'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ConfigEntry'}
            example: {Kind: service-defaults, Name: billing, Protocol: http}
      responses:
        '200':
          description: '`true` if the entry was written, and `false` if the condition did not hold.'
          content:
            application/json: {schema: {type: boolean}}
  /v1/config/{kind}:
    get:
      tags: [Service mesh]
      operationId: listConfigEntries
      summary: List configuration entries
      description: Returns all entries of one kind. `filter` works only for `service-defaults`.
      parameters:
        - name: kind
          in: path
          required: true
          description: The kind of entry, such as `service-defaults`.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/filter'
      responses:
        '200':
          description: The entries.
          content:
            application/json:
              schema: {type: array, items: {$ref: '#/components/schemas/ConfigEntry'}}
  /v1/config/{kind}/{name}:
    get:
      tags: [Service mesh]
      operationId: readConfigEntry
      summary: Read a configuration entry
      description: Returns one entry.
      parameters:
        - name: kind
          in: path
          required: true
          description: The kind of entry, such as `service-defaults`.
          schema: {type: string}
        - name: name
          in: path
          required: true
          description: The name of the entry.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
      responses:
        '200':
          description: The entry.
          content:
            application/json: {schema: {$ref: '#/components/schemas/ConfigEntry'}}
        '404': {$ref: '#/components/responses/NotFound'}
    delete:
      tags: [Service mesh]
      operationId: deleteConfigEntry
      summary: Delete a configuration entry
      description: Deletes an entry. Deleting an entry that does not exist succeeds.
      parameters:
        - name: kind
          in: path
          required: true
          description: The kind of entry, such as `service-defaults`.
          schema: {type: string}
        - name: name
          in: path
          required: true
          description: The name of the entry.
          schema: {type: string}
        - name: cas
          in: query
          description: Deletes only if the entry's `ModifyIndex` is this value.
          schema: {type: integer, minimum: 0}
        - $ref: '#/components/parameters/dc'
      responses:
        '200':
          description: An empty object. With `cas`, whether the entry was deleted.
          content:
            application/json: {schema: {anyOf: [{type: object}, {type: boolean}]}}
        '404': {$ref: '#/components/responses/NotFound'}
  /v1/discovery-chain/{service}:
    get:
      tags: [Service mesh]
      operationId: readDiscoveryChain
      summary: Read a discovery chain
      description: >-
        Compiles the routers, splitters and resolvers of a service into a description of where its
        calls go.
      parameters:
        - name: service
          in: path
          required: true
          description: The name of the service.
          schema: {type: string}
        - name: compile-dc
          in: query
          description: Compiles the chain for a caller in this datacenter.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/cached'
      responses:
        '200':
          description: The chain.
          content:
            application/json:
              schema:
                type: object
                required: [Chain]
                properties:
                  Chain:
                    $ref: '#/components/schemas/DiscoveryChain'
                    description: The compiled chain.
    post:
      tags: [Service mesh]
      operationId: compileDiscoveryChain
      summary: Read a discovery chain with overrides
      description: Compiles the chain of a service with some settings replaced. Nothing is stored.
      parameters:
        - name: service
          in: path
          required: true
          description: The name of the service.
          schema: {type: string}
        - name: compile-dc
          in: query
          description: Compiles the chain for a caller in this datacenter.
          schema: {type: string}
        - $ref: '#/components/parameters/dc'
        - $ref: '#/components/parameters/index'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/stale'
        - $ref: '#/components/parameters/consistent'
        - $ref: '#/components/parameters/cached'
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                OverrideProtocol: {type: string, description: The protocol to assume.}
                OverrideConnectTimeout:
                  type: string
                  description: The connection timeout to assume, such as `5s`.
            example: {OverrideProtocol: tcp}
      responses:
        '200':
          description: The chain.
          content:
            application/json:
              schema:
                type: object
                required: [Chain]
                properties:
                  Chain:
                    $ref: '#/components/schemas/DiscoveryChain'
                    description: The compiled chain.
components:
  schemas:
    CaRoots:
      description: The root certificates of the mesh.
      type: object
      required: [ActiveRootID, TrustDomain, Roots]
      properties:
        ActiveRootID: {type: string, description: The id of the root that signs new certificates.}
        TrustDomain: {type: string, description: The domain in the SPIFFE ids of this cluster.}
        Roots:
          type: array
          items:
            type: object
            required: [ID, RootCert, Active]
            properties:
              ID: {type: string, description: The fingerprint of the root.}
              Name: {type: string, description: The name of the root.}
              RootCert: {type: string, description: The certificate in PEM format.}
              IntermediateCerts:
                type: [array, 'null']
                items: {type: string}
                description: Certificates with which earlier roots have signed this one.
              Active: {type: boolean, description: Whether this root signs new certificates.}
              NotBefore: {type: string, description: When the certificate becomes valid.}
              NotAfter: {type: string, description: When the certificate expires.}
          description: All roots that proxies must trust.
    CaConfiguration:
      description: The settings of the mesh's certificate authority.
      type: object
      required: [Provider]
      properties:
        Provider:
          type: string
          description: The provider. Tribune has only the built-in one, `consul`.
        Config:
          type: [object, 'null']
          description: >-
            Its settings, such as `LeafCertTTL`, `RootCertTTL`, `PrivateKey` and `RootCert`.
        ForceWithoutCrossSigning:
          type: boolean
          description: Changes the root without having the old root sign the new one.
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    Intention:
      description: A rule that says whether one service may call another.
      type: object
      properties:
        SourceName: {type: string, description: 'The calling service, or `*` for all.'}
        DestinationName: {type: string, description: 'The called service, or `*` for all.'}
        Action:
          type: string
          description: '`allow` or `deny`. Absent if the intention has `Permissions`.'
        Permissions:
          type: array
          items: {type: object}
          description: Rules for single HTTP requests, each with an `Action` and an `HTTP` match.
        Description: {type: string, description: A note for people to read.}
        Meta: {type: [object, 'null'], additionalProperties: {type: string}, description: Metadata.}
        ID:
          type: string
          description: The id of an intention that was created with `POST /v1/connect/intentions`.
        Precedence:
          type: integer
          description: >-
            The rank of the intention, which the servers compute. The highest match decides.
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    ConfigEntry:
      description: A configuration entry. Its other fields depend on its kind.
      type: object
      required: [Kind]
      properties:
        Kind:
          type: string
          description: >-
            The kind, such as `service-defaults`, `service-router` or `service-intentions`.
        Name:
          type: string
          description: The name of the entry, which for most kinds is the name of a service.
        Meta: {type: object, additionalProperties: {type: string}, description: Metadata.}
        CreateIndex:
          type: integer
          minimum: 0
          description: The index at which the object was created.
        ModifyIndex:
          type: integer
          minimum: 0
          description: The index of the object's last change.
    DiscoveryChain:
      description: Where the calls to a service go, as compiled from its configuration entries.
      type: object
      required: [ServiceName, Datacenter, Protocol]
      properties:
        ServiceName: {type: string, description: The name of the service.}
        Datacenter: {type: string, description: The datacenter that the chain was compiled for.}
        Protocol: {type: string, description: The protocol of the service.}
        Default:
          type: boolean
          description: True if no router, splitter or resolver affects the service.
        StartNode: {type: string, description: The key in `Nodes` at which a call starts.}
        Nodes:
          type: object
          additionalProperties: {type: object}
          description: The routers, splitters and resolvers.
        Targets:
          type: object
          additionalProperties: {type: object}
          description: The sets of instances at which a call can end.
